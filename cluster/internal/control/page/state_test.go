package page

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestStateWaitsForTheEndpointsButNotForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := raftstoretest.New(t, 1).Leader()
		tables := state.NewTables(state.Config{Store: store})

		v, err := view.Open(t.Context(), store, &tables)
		if err != nil {
			t.Fatal(err)
		}
		defer v.Close()

		for lag, want := range map[time.Duration]time.Duration{time.Second: time.Second, time.Hour: maxCatchUp} {
			written, _ := store.Put(t.Context(), "/key", nil)
			n := &sources{ctx: t.Context(), Sources: Sources{
				Store:  store,
				Tables: &tables,
				View:   func() *view.View { return v },
				Loaded: func() (bool, bool) { return true, true },
				Leader: func() string { return "" },
				Health: func() Health { return Health{} },
				Events: func() []state.Event { return nil },
				WaitEndpoints: func(ctx context.Context, rev uint64) error {
					if rev >= written {
						retry.Sleep(ctx, lag)
					}
					return ctx.Err()
				},
			}}

			began, states := time.Now(), stateCache{turn: make(chan struct{}, 1)}
			_, err := states.encodeState(t.Context(), n, query{})
			if err != nil || time.Since(began).Round(100*time.Millisecond) != want {
				t.Errorf("endpoints that lag by %v: %v after %v", lag, err, time.Since(began))
			}
		}
	})
}

func TestStateOfAWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := raftstoretest.New(t, 1).Leader()
		tables := state.NewTables(state.Config{Store: store})
		if _, err := store.Put(t.Context(), tables.Nodes.Prefix()+"w1",
			[]byte(`{"name":"w1","status":{"addr":"127.0.0.9:0","worker":true}}`)); err != nil {
			t.Fatal(err)
		}

		v, err := view.Open(t.Context(), store, &tables)
		if err != nil {
			t.Fatal(err)
		}
		defer v.Close()

		n := &sources{ctx: t.Context(), Sources: Sources{
			Node:   "w1",
			View:   func() *view.View { return v },
			Loaded: func() (bool, bool) { return true, true },
			Leader: func() string { return "" },
			Health: func() Health { return Health{} },
			Events: func() []state.Event { return nil },
		}}

		states := stateCache{turn: make(chan struct{}, 1)}
		if body, err := states.encodeState(t.Context(), n, query{}); err != nil ||
			!strings.Contains(string(body), `"addr":"127.0.0.9","worker":true`) {
			t.Errorf("%s, %v", body, err)
		}
	})
}
