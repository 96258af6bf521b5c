package scenarios

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func noteEnds(j *callLog) cluster.Addon {
	return cluster.Addon{Name: "notes", Open: func(n *cluster.Node) (cluster.Attachment, error) {
		note := func(call string) error {
			j.note(n.Name(), call)
			return nil
		}

		return cluster.Attachment{
			Shutdown:         func(context.Context) error { return note("shutdown") },
			DrainConnections: func(context.Context) error { return note("drain") },
			Close:            func() error { return note("close") },
			Remove:           func() error { return note("remove") },
		}, nil
	}}
}

func TestAnAddonDrainsAtEachShutdownAndIsRemovedOnlyWithItsNode(t *testing.T) {
	scale.Gate(t)

	var j callLog
	local := cluster.LocalConfig{Workers: 2, Node: cluster.Config{Addons: []cluster.Addon{noteEnds(&j)}}}
	simulate(t, local, func(s *simulation) {
		check(t, s.Node("w1").Leave(s.ctx))
		j.expect(t, "w1 shutdown", "w1 drain", "w1 close", "w1 remove")

		forgotten := s.Node("w2")
		check(t, s.Node("n1").Forget(s.ctx, "w2"))
		<-forgotten.Done()
		j.expect(t, "w2 close", "w2 remove")

		check(t, s.Node("n3").Shutdown(s.ctx))
		j.expect(t, "n3 shutdown", "n3 drain", "n3 close")

		check(t, s.Node("n2").Close())
		if s.Node("n1").Shutdown(s.ctx) == nil {
			t.Error("the last server has handed over")
		}
		j.expect(t, "n2 close", "n1 drain", "n1 close")
	})
}

func TestDeriveKeyDependsOnTheNodeAndThePurpose(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 2, Workers: 1}, func(s *simulation) {
		key := s.Node("n1").DeriveKey("a")
		if bytes.Equal(key, s.Node("n1").DeriveKey("b")) || bytes.Equal(key, s.Node("n2").DeriveKey("a")) {
			t.Error("two keys are equal")
		}
		if s.Node("w1").DeriveKey("a") != nil {
			t.Error("a worker has a key")
		}

		check(t, s.Node("n1").Close())
		again, err := s.Start("n1")
		check(t, err)

		if len(key) != 32 || !bytes.Equal(key, again.DeriveKey("a")) {
			t.Errorf("the key was %x, and is %x after a restart", key, again.DeriveKey("a"))
		}
	})
}

func TestFetchNamespaceAddsToAWorkersShare(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1, Workers: 1}, func(s *simulation) {
		server, worker := s.Node("n1"), s.Node("w1")
		rev, err := server.Services.Put(s.ctx, "shop/db", clusterparts.Service{
			Ports: []clusterparts.ServicePort{{Port: 1}},
		})
		check(t, err)
		check(t, server.WaitRevision(s.ctx, rev))

		if _, err := worker.Share.Services.Get(s.ctx, "shop/db"); !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("before the fetch: %v", err)
		}

		check(t, server.Internals().FetchNamespace(s.ctx, "shop"))
		check(t, worker.Internals().FetchNamespace(s.ctx, "shop"))
		_, err = worker.Share.Services.Get(s.ctx, "shop/db")
		check(t, err)
	})
}
