package autopilot

import (
	"testing"
	"time"
)

func TestAppliedBefore(t *testing.T) {
	const ms, ttl = time.Millisecond, 2 * time.Second

	// The node applies an entry each millisecond for three seconds, and then none.
	for _, row := range []struct {
		now, delay time.Duration
		want       uint64
	}{
		{0, time.Second, 0},
		{500 * ms, time.Second, 0},
		{3000 * ms, 0, 3000},
		{3000 * ms, 125 * ms, 2875},
		{3000 * ms, 1750 * ms, 1250},
		{3000 * ms, time.Minute, 1000},
		{4000 * ms, 1250 * ms, 2750},
		{4000 * ms, 750 * ms, 3000},
	} {
		table, start := NewPeerTable(), time.Now()

		var got uint64
		for now := time.Duration(0); now <= row.now; now += 500 * ms {
			got = table.AppliedBefore(start.Add(now), uint64(min(now/ms, 3000)), row.delay, ttl)
		}
		if got != row.want {
			t.Errorf("%v before %v: got %d, want %d", row.delay, row.now, got, row.want)
		}
	}
}
