package main

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
)

func TestStoreThatEscapesTheDelayFails(t *testing.T) {
	for rate, isPossible := range map[float64]bool{6300: true, 6500: false} {
		figures := contender.Throughput{Puts: map[string]float64{"4 KiB, 64 callers": rate}}
		if err := checkDelayed(figures, 10*time.Millisecond); (err == nil) != isPossible {
			t.Errorf("%v puts a second: got %v", rate, err)
		}
	}
}

func TestSlowRowsRunFewerRounds(t *testing.T) {
	r := row{ours: figures(1, 2, 3, 4), slow: true}
	for rounds, want := range map[int]int{fullRounds: 3, quickRounds: 1} {
		if got := r.runRounds(t.Context(), rounds).Rounds; got != want {
			t.Errorf("%d of %d rounds, want %d", got, rounds, want)
		}
	}
}
