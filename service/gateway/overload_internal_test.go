package gateway

import (
	"testing"
	"time"
)

func TestOnlyAFloodOfConnectionsYieldsToRequests(t *testing.T) {
	const seconds, leastRate = 10, int(time.Second / acceptInterval)

	for rate, want := range map[int]int{
		leastRate / 2:  seconds * leastRate / 2,
		leastRate:      seconds * leastRate,
		leastRate * 40: seconds*leastRate + acceptBurst,
	} {
		var p acceptPacer
		began, unpaced := time.Now(), 0
		for i := range seconds * rate {
			if !p.mustYield(began.Add(time.Duration(i) * (time.Second / time.Duration(rate)))) {
				unpaced++
			}
		}

		if unpaced != want {
			t.Errorf("at %d connections a second, %d are accepted without a pause, want %d", rate, unpaced, want)
		}
	}
}
