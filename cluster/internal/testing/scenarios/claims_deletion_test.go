package scenarios

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// The rows of d18717c name no cluster, so only the ID of the node's store tells a restore from a restart.
func TestOnlyARestoreCallsOffADeletionUnderAnEarlierVersionsRow(t *testing.T) {
	scale.Gate(t)

	const claim = "default/data-later-0"
	for name, restores := range map[string]bool{"restore": true, "restart": false} {
		t.Run(name, func(t *testing.T) {
			atSite(t, func(s *site) {
				n := s.nodes["n1"]
				s.rollOut(n, "default/later", databaseOn("n3"))
				must(n.Claims.Delete(s.ctx, claim))(t) // it stays Deleting while its pod runs
				check(t, s.nodes["n3"].Close())

				rows := table.New[cluster.NodeInfo](n.Store, schema.Nodes)
				for _, name := range siteNodes {
					must(rows.Update(s.ctx, name, func(i *cluster.NodeInfo) error {
						i.Status.Cluster = ""
						return nil
					}))(t)
				}

				if restores {
					s.restoreOnFirstNode(s.backUp())
					s.open("n2")
				}

				s.open("n3")
				if calledOff := hasEvent(s.nodes["n3"], "Warning", "called off"); calledOff != restores {
					t.Errorf("the deletion is called off: %v", calledOff)
				}

				n = s.nodes["n1"]
				must(n.Sets.Delete(s.ctx, "default/later"))(t)
				time.Sleep(siteFailover)
				_, rowErr := n.Claims.Get(s.ctx, claim)

				_, dirErr := os.Stat(s.claimDir("n3", "default/later-0"))
				if (rowErr == nil) != restores || (dirErr == nil) != restores {
					t.Errorf("without its pod, the claim gives %v, and its directory %v", rowErr, dirErr)
				}
			})
		})
	}
}

// Of 1001 notes only the oldest goes, whatever its name, and its directory becomes a claim again.
func TestDirectoryWhoseNoteWasDroppedIsAdopted(t *testing.T) {
	scale.Gate(t)

	const kept = 1000
	atSite(t, func(s *site) {
		n, db := s.nodes["n1"], s.dbOn("n3")
		note := func(tx *raftstore.Tx, node, name string) {
			tx.Put(schema.AbandonedKey(node, "default/"+name), []byte(n.Store.Stats().Cluster))
		}

		for _, name := range []string{"oldest", "next"} {
			check(t, os.Mkdir(s.path("n3", "claims", "default_"+name), 0o755))
			must(n.Store.Update(s.ctx, func(tx *raftstore.Tx) error { note(tx, "n3", name); return nil }))(t)
		}

		must(n.Store.Update(s.ctx, func(tx *raftstore.Tx) error {
			for i := range kept - 2 {
				note(tx, "gone", fmt.Sprint("c", i))
			}
			return nil
		}))(t)

		s.powerOff("n3")
		s.within(siteFailover, "n3 is down", func() bool { return !s.nodeStatus(n, "n3").State.HasLease() })
		check(t, n.Forget(s.ctx, "n3"))
		must(n.Claims.Delete(s.ctx, "default/data-"+db[len("default/"):]))(t)
		must(n.Pods.Delete(s.ctx, db))(t)
		time.Sleep(5 * time.Second)

		notes := 0
		for _, err := range n.Store.Range(s.ctx, raftstore.Range{Prefix: schema.Abandoned}) {
			check(t, err)
			notes++
		}

		if notes != kept {
			t.Errorf("%d notes are kept", notes)
		}

		s.remove("n3", "store")
		s.open("n3")
		want := workload.ClaimStatus{Node: "n3", Provisioned: true, Adopted: true}
		if row, err := n.Claims.Get(s.ctx, "default/oldest"); row.Value.Status != want {
			t.Errorf("the directory without a note has %+v, %v", row.Value.Status, err)
		}
		if _, err := n.Claims.Get(s.ctx, "default/next"); !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("the directory with a note is a claim again: %v", err)
		}
	})
}
