package raftstoretest_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// Acknowledged writes survive the loss of the leader, and the other nodes keep serving.
func Example() {
	var t *testing.T // use your test's t
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		old := c.Leader()
		if _, err := old.Put(t.Context(), "k", []byte("v")); err != nil {
			t.Fatal(err)
		}

		c.Crash(old.Stats().Name)
		if kv, err := c.Any().Get(t.Context(), "k"); err != nil || string(kv.Value) != "v" {
			t.Errorf("%s, %v", kv.Value, err)
		}

		c.Restart(old.Stats().Name)
	})
}

// A node that can send but not receive serves no requests. It recovers when the network heals.
func ExampleCluster_Cut() {
	var t *testing.T // use your test's t
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		for _, other := range []string{"n1", "n2"} {
			c.Cut(other, "n0")
		}

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second) // virtual time, so no real wait
		defer cancel()

		if _, err := c.Node("n0").Get(ctx, "k"); !errors.Is(err, raftstore.ErrNoLeader) {
			t.Error(err)
		}

		c.Heal()
		c.Ready()
	})
}
