package guard

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestRequestWaitsForTheElectionOnlyAfterAStart(t *testing.T) {
	const never = time.Hour
	for name, row := range map[string]struct {
		asked, elected, answered time.Duration // since the start
		want                     error
	}{
		"an election":  {0, 10 * time.Second, 10 * time.Second, nil},
		"no majority":  {0, never, startTimeout, errCutOff},
		"a later call": {time.Minute, never, time.Minute + proofTimeout, errCutOff},
	} {
		synctest.Test(t, func(t *testing.T) {
			opened := time.Now()
			r := &Replica{Opened: opened, Grace: time.Minute, Sync: func(ctx context.Context) error {
				retry.Sleep(ctx, time.Until(opened.Add(row.elected)))
				return ctx.Err()
			}}

			time.Sleep(row.asked)
			if err := r.check(t.Context()); !errors.Is(err, row.want) || time.Since(opened) != row.answered {
				t.Errorf("%s: got %v after %v", name, err, time.Since(opened))
			}
		})
	}
}

func TestOverloadedServerIsNotCutOff(t *testing.T) {
	r := &Replica{Grace: time.Minute, Sync: func(ctx context.Context) error {
		if _, hasDeadline := ctx.Deadline(); hasDeadline {
			return raftstore.ErrOverloaded
		}
		return nil
	}}

	if err := r.check(t.Context()); err != nil {
		t.Error(err)
	}
}
