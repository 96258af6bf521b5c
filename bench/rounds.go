package main

import (
	"context"
	"slices"
	"time"
)

// changes is how many small changes are timed one by one.
const changes = 200

// sharedRounds caches the result of each round of a measurement that several rows share.
type sharedRounds[T any] struct {
	measure func(context.Context) (T, error)
	done    []T
}

// shareSeries is for a cluster that takes too long to start for each round. measure returns at least one round, and is
// called again when its rounds are used up.
func shareSeries[T any](measure func(context.Context) ([]T, error)) *sharedRounds[T] {
	var unused []T
	return &sharedRounds[T]{measure: func(ctx context.Context) (round T, _ error) {
		if len(unused) == 0 {
			series, err := measure(ctx)
			if err != nil {
				return round, err
			}
			unused = series
		}

		round, unused = unused[0], unused[1:]
		return round, nil
	}}
}

func (r *sharedRounds[T]) resultOfRound(ctx context.Context, i int) (T, error) {
	for len(r.done) <= i {
		m, err := r.measure(ctx)
		if err != nil {
			return m, err
		}
		r.done = append(r.done, m)
	}
	return r.done[i], nil
}

// side returns a measureFunc that extracts one figure from the shared result.
func (r *sharedRounds[T]) side(figure func(T) float64) measureFunc {
	next := 0
	return func(ctx context.Context) (float64, error) {
		m, err := r.resultOfRound(ctx, next)
		if err != nil {
			return 0, err
		}
		next++
		return figure(m), nil
	}
}

// both returns a measurePairFunc that extracts both contenders' figures from the shared result.
func (r *sharedRounds[T]) both(figures func(T) (ours, theirs float64)) measurePairFunc {
	next := 0
	return func(ctx context.Context) (float64, float64, error) {
		m, err := r.resultOfRound(ctx, next)
		if err != nil {
			return 0, 0, err
		}
		next++
		ours, theirs := figures(m)
		return ours, theirs, nil
	}
}

func medianMicros(took []time.Duration) float64 {
	if len(took) == 0 {
		return 0
	}
	slices.Sort(took)
	return float64(took[len(took)/2].Nanoseconds()) / 1000
}

// medianCallMicros calls f n times and returns the median duration in microseconds.
func medianCallMicros(n int, f func(i int) error) (float64, error) {
	took := make([]time.Duration, 0, n)
	for i := range n {
		from := time.Now()
		if err := f(i); err != nil {
			return 0, err
		}
		took = append(took, time.Since(from))
	}
	return medianMicros(took), nil
}
