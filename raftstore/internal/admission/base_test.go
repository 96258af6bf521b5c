package admission

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestMinimumFollowsALongerWayAfterItsMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms = time.Millisecond
		var m Minimum
		for i, step := range []struct{ after, measured, want time.Duration }{
			{0, 20 * ms, 20 * ms},
			{600 * ms, 10 * ms, 10 * ms},
			{600 * ms, 50 * ms, 10 * ms}, // the memory counts from the minimum, not from the first measurement
			{600 * ms, 40 * ms, 40 * ms},
		} {
			time.Sleep(step.after)
			if got := m.Update(step.measured, time.Second); got != step.want {
				t.Errorf("step %d: %v, want %v", i, got, step.want)
			}
		}
	})
}

func TestSilentPipelineNeedsABaseOnlyIfCallsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, work := New(8<<20), Work{Bytes: 64 << 10}
		if g.NeedsBase() {
			t.Error("an idle gate needs a base")
		}

		if _, err := g.Enter(t.Context(), work); err != nil {
			t.Fatal(err)
		}
		if !g.NeedsBase() {
			t.Error("a busy gate needs no base")
		}

		time.Sleep(time.Second)
		if g.NeedsBase() {
			t.Error("a silent pipeline needs a base")
		}

		go func() { _, _ = g.Enter(t.Context(), work) }() // it waits until the test ends
		synctest.Wait()
		if !g.NeedsBase() {
			t.Error("a gate with a waiting call needs no base")
		}
	})
}
