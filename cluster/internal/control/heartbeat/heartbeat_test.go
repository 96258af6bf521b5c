package heartbeat

import (
	"context"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/raftstore"
)

// overloadedRegistry sheds each call with a deadline.
type overloadedRegistry struct{ Registry }

func (r overloadedRegistry) SetAway(ctx context.Context, session uint64) (raftstore.LeaseInfo, error) {
	return raftstore.LeaseInfo{}, r.Remove(ctx, session)
}

func (overloadedRegistry) Remove(ctx context.Context, _ uint64) error {
	if _, hasDeadline := ctx.Deadline(); hasDeadline {
		return raftstore.ErrOverloaded
	}
	return nil
}

func TestDepartureIsNotShed(t *testing.T) {
	h := New(Config{Registry: overloadedRegistry{}, Timings: timing.For(time.Minute)})
	close(h.stopped) // as Run does

	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()

	if err := h.AnnounceAbsence(ctx); err != nil {
		t.Errorf("announcing the absence: %v", err)
	}
	if err := h.RemoveRow(ctx); err != nil {
		t.Errorf("removing the row: %v", err)
	}
}
