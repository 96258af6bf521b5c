package mirror_test

import (
	"context"
	"errors"
	"io"
	"iter"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/mirror"
)

type event = clusterparts.Event[int]

func TestMirrorDropsWhatASnapshotLacks(t *testing.T) {
	var script []event
	var changed []string
	m := mirror.New(mirror.Source[int]{Watch: func(context.Context) iter.Seq2[event, error] {
		return func(yield func(event, error) bool) {
			for _, ev := range script {
				yield(ev, nil)
			}
			yield(event{}, io.EOF)
		}
	}})

	put := func(key string, rev uint64) event {
		return event{Op: clusterparts.Put, Key: key, Value: 1, Revision: rev}
	}

	mark := func(op clusterparts.Op, rev uint64) event { return event{Op: op, Revision: rev} }
	ended, end := context.WithCancel(t.Context())
	end()

	for i, c := range []struct {
		script          []event
		keys, changed   string
		reached, latest uint64
	}{
		{[]event{put("a", 1), put("b", 2), mark(clusterparts.Synced, 2), put("c", 3)}, "abc", "abc", 2, 3},
		// Unsynced is not empty, and reaches no revision.
		{[]event{put("a", 1), mark(clusterparts.Progress, 4)}, "abc", "a", 2, 3},
		{[]event{put("a", 1), put("b", 2), mark(clusterparts.Synced, 5)}, "ab", "abc", 5, 5},
		{[]event{
			put("a", 1),
			put("b", 2),
			mark(clusterparts.Synced, 5),
			mark(clusterparts.Reset, 0),
			put("b", 2),
			mark(clusterparts.Synced, 6),
			{Op: clusterparts.Delete, Key: "b", Revision: 7},
			mark(clusterparts.Progress, 8),
		}, "", "abbab", 8, 7},
	} {
		script, changed = c.script, nil
		if err := m.Follow(t.Context(), func(key string) { changed = append(changed, key) }); !errors.Is(err, io.EOF) {
			t.Fatal(err)
		}

		keys := strings.Join(slices.Sorted(maps.Keys(m.All())), "")
		if keys != c.keys || strings.Join(changed, "") != c.changed || m.Latest() != c.latest {
			t.Errorf("%d: it has %q up to %d, and has reported %q", i, keys, m.Latest(), changed)
		}
		if m.WaitRevision(ended, c.reached) != nil || m.WaitRevision(ended, c.reached+1) == nil {
			t.Errorf("%d: it has not reached exactly %d", i, c.reached)
		}
	}
}
