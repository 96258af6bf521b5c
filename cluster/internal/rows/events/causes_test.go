package events

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// The tests of the packages cause and podevents are here, which saves two links.

func TestEarlierMessagesHaveCauses(t *testing.T) {
	for _, c := range [][3]string{
		{"", "it waits for the ConfigMap a/probe-settings: it does not exist", cause.MountFailed},
		{"", "container c: it is not ready: the Secret is wrong", cause.ReadinessFailed},
		{"", "it has ended and is restarted: its image was changed", cause.PlannedRestart},
		{"", "pulling probe: 3 MB", ""},
		{cause.Failed, "its image was changed", cause.Failed},
		{cause.Paused, "", ""},
	} {
		if got := cause.OrEarlier(c[0], c[1]); got != c[2] {
			t.Errorf("%q: got %q", c, got)
		}
	}
}

func TestDescribeLeavesQuotedWordsAlone(t *testing.T) {
	err := fmt.Errorf("cluster: admitting: %w", errors.New("workload: the hook says: image: latest"))
	if got := cause.Describe(err); got != "admitting: the hook says: image: latest" {
		t.Error(got)
	}
}

func TestProgressIsOneEvent(t *testing.T) {
	var l Log
	p := &workload.Pod{Status: workload.PodStatus{Node: "n1"}}
	for i := range 10 {
		before := StateOf(p)
		p.Status.Cause, p.Status.Message = cause.Waiting, fmt.Sprint(i, " MB")
		l.RecordPod("a/p", before, p)
	}

	if len(l.ring) != 1 {
		t.Errorf("%+v", l.ring)
	}
}

func TestManyStartsCostOneBatchASecond(t *testing.T) {
	for isWanted, want := range map[bool]int{true: 4, false: 1} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()

			outbox := podevents.NewOutbox()
			go func() {
				for i := range 1000 {
					for j := range 3 {
						outbox.Add(podevents.New(&workload.Pod{Name: fmt.Sprint(i, j)}, "main", podevents.Started, ""))
					}
					if i%100 == 99 {
						outbox.Add(podevents.New(&workload.Pod{Name: fmt.Sprint(i)}, "main", podevents.Unhealthy, ""))
					}
					time.Sleep(3 * time.Millisecond)
				}
			}()

			batches, warnings, largest := 0, 0, 0
			outbox.Run(ctx, func(_ context.Context, batch []podevents.Event) (bool, error) {
				batches, largest = batches+1, max(largest, len(batch))
				for _, e := range batch {
					if e.Warning {
						warnings++
					}
				}
				return isWanted, nil
			})

			if batches != want || largest > 300 || isWanted && warnings != 10 {
				t.Errorf("wanted %v: %d batches of up to %d, %d warnings", isWanted, batches, largest, warnings)
			}
		})
	}
}
