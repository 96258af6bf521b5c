package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
)

func TestTakesMustGetDifferentPods(t *testing.T) {
	const pods = 3 * takers
	for different, isValid := range map[int]bool{pods: true, pods - 1: false} {
		_, _, err := timeTakes(t.Context(), pods, func(_ context.Context, i int) (string, error) {
			return fmt.Sprint(i % different), nil
		})
		if (err == nil) != isValid {
			t.Errorf("%d takes of %d different pods have the error %v", pods, different, err)
		}
	}
}

func TestOneFailedTakeFailsTheRow(t *testing.T) {
	_, _, err := timeTakes(t.Context(), 3*takers, func(_ context.Context, i int) (string, error) {
		if i == 2*takers {
			return "", io.EOF
		}
		return fmt.Sprint(i), nil
	})
	if !errors.Is(err, io.EOF) {
		t.Errorf("got %v, want the take's error", err)
	}
}

func TestSeriesGivesEachRoundOnce(t *testing.T) {
	last := 0.0
	rounds := shareSeries(func(context.Context) ([]float64, error) {
		last += 2
		return []float64{last - 1, last}, nil
	})

	for range 2 { // rows
		measure := rounds.side(func(f float64) float64 { return f })
		for _, want := range []float64{1, 2, 3} {
			if got, err := measure(t.Context()); got != want || err != nil {
				t.Errorf("got %v, %v; want %v", got, err, want)
			}
		}
	}
}
