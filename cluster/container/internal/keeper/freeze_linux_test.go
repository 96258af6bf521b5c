package keeper

import (
	"errors"
	"testing"
	"time"
)

// runWithoutRuntime returns a run for which each call of the runtime fails.
func runWithoutRuntime(t *testing.T) *run {
	return &run{
		server:  &server{reaper: &reaper{launches: map[*launch]bool{}}},
		dir:     t.TempDir(),
		plan:    Plan{Runtime: t.TempDir() + "/missing"},
		doomed:  t.Context(),
		process: &process{ended: make(chan struct{})},
	}
}

func TestStopDoesNotWaitForTheStartOfACommand(t *testing.T) {
	r := runWithoutRuntime(t)
	err := r.whileThawed(func() error {
		done := make(chan struct{})
		go func() { r.thawForGood(); close(done) }()

		select {
		case <-done:
			return nil
		case <-time.After(time.Minute):
			return errors.New("the stop waits")
		}
	})
	if err != nil {
		t.Fatal(err)
	}

	if err := r.pause(t.Context()); !errors.Is(err, errStopping) {
		t.Errorf("a pause after the stop gives %v", err)
	}
}

func TestHoldEndsAlthoughTheRuntimeFails(t *testing.T) {
	r := runWithoutRuntime(t)
	r.freezer.isFrozen = true
	if err := r.beginHold(t.Context()); err != nil {
		t.Fatal(err)
	}

	if r.endHold() == nil {
		t.Error("the runtime's failure is not reported")
	}
	if err := r.whileThawed(func() error { return nil }); err != nil {
		t.Errorf("a command after the hold gives %v", err)
	}
}
