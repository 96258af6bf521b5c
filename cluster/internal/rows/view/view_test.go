package view

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestOpenHasThePodsThatTheReplicaLacked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		leader, behind := c.Leader(), c.Follower()
		for _, name := range c.Names() {
			if c.Node(name) == behind {
				c.Cut(leader.Stats().Leader, name)
			}
		}

		tables := state.NewTables(state.Config{Store: behind})
		if _, err := leader.Put(t.Context(), tables.Pods.Prefix()+"a/p",
			[]byte(`{"namespace":"a","name":"p"}`)); err != nil {
			t.Fatal(err)
		}

		time.AfterFunc(100*time.Millisecond, c.Heal)
		v, err := Open(t.Context(), behind, &tables)
		if err != nil {
			t.Fatal(err)
		}
		defer v.Close()

		if v.Pods.Len() != 1 {
			t.Error("the pod is missing")
		}
	})
}
