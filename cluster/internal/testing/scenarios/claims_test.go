package scenarios

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func databaseOn(node string) workload.Set {
	set := workload.Set{Kind: workload.StatefulSet, Replicas: 1, Claims: []workload.Claim{{Name: "data"}}}
	if node != "" {
		set.Pod.NodeSelector = clusterparts.Labels{clusterparts.LabelHostname: node}
	}
	return set
}

func (s *site) restoreOnFirstNode(backup io.Reader) {
	s.powerOff(siteNodes...)
	for _, name := range siteNodes {
		s.remove(name, "store")
	}
	must(raftstore.Restore(s.storeOf("n1"), backup))(s.t)
	s.open("n1")
}

func TestRunbookClaimsThatTheStoreLacks(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		backup := s.backUp()
		s.rollOut(s.nodes["n1"], "default/later", databaseOn("n3"))
		s.restoreOnFirstNode(backup)
		n := s.nodes["n1"]
		must(n.Sets.Put(s.ctx, "default/later", databaseOn("")))(t) // as a program does when it starts

		s.within(siteFailover, "the pod waits for the other nodes", func() bool {
			return strings.Contains(s.pod(n, "default/later-0").Status.Message,
				"may have data of the claim default/data-later-0")
		})

		s.open("n2", "n3")
		s.expectServing(7)
		rows := filepath.Join(s.claimDir("n3", "default/later-0"), "rows")

		got := string(must(os.ReadFile(rows))(t))
		if got != "++" || !hasEvent(s.nodes["n3"], "Warning", "default/data-later-0") {
			t.Fatalf("the claim that the backup lacks has %q", got)
		}

		// A claim that was deleted does not come back with its machine.
		must(n.Store.Put(s.ctx, schema.AbandonedKey("gone", "default/oldest"), nil))(t)
		must(n.Store.Update(s.ctx, func(tx *raftstore.Tx) error {
			for i := range 999 {
				tx.Put(schema.AbandonedKey("gone", fmt.Sprint("default/c", i)), nil)
			}
			return nil
		}))(t)

		s.powerOff("n3")
		s.within(siteFailover, "n3 is down", func() bool { return !s.nodeStatus(n, "n3").State.HasLease() })
		check(t, n.Forget(s.ctx, "n3"))
		must(n.Sets.Delete(s.ctx, "default/later"))(t)
		must(n.Claims.Delete(s.ctx, "default/data-later-0"))(t)

		s.within(siteFailover, "the claim is gone", func() bool {
			_, err := n.Claims.Get(s.ctx, "default/data-later-0")
			return err != nil
		})

		s.remove("n3", "store")
		if note := must(n.Store.Get(s.ctx,
			schema.AbandonedKey("n3", "default/data-later-0")))(t); len(note.Value) == 0 {
			t.Error("the note names no cluster")
		}
		if _, err := n.Store.Get(s.ctx, schema.AbandonedKey("gone", "default/oldest")); err == nil {
			t.Error("the oldest of 1001 notes is kept")
		}

		s.open("n3")
		s.rollOut(n, "default/later", databaseOn("n3"))
		s.expectServing(7)

		aside := must(filepath.Glob(s.path("n3", "claims", "deleted", "default_data-later-0.*", "rows")))(t)
		if got := string(must(os.ReadFile(rows))(t)); got != "+" || len(aside) != 1 ||
			!hasEvent(s.nodes["n3"], "Warning", "set aside") {
			t.Errorf("the new claim has %q, and %v is set aside", got, aside)
		}
	})
}

func TestRestoreDoesNotReplayTheDeletionOfAClaim(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		n, claim := s.nodes["n1"], "default/data-later-0"
		s.rollOut(n, "default/later", databaseOn("n3"))
		must(n.Claims.Delete(s.ctx, claim))(t) // it stays Deleting while its pod runs
		must(n.Store.Put(s.ctx, schema.AbandonedKey("n3", "default/noted"), []byte(n.Store.Stats().Cluster)))(t)
		backup := s.backUp()
		must(n.Sets.Delete(s.ctx, "default/later"))(t)

		s.within(siteFailover, "the claim is gone", func() bool {
			_, err := n.Claims.Get(s.ctx, claim)
			return err != nil
		})

		s.rollOut(n, "default/later", databaseOn("n3"))
		orders := filepath.Join(s.claimDir("n3", "default/later-0"), "orders")
		check(t, os.WriteFile(orders, []byte("nobody has deleted these"), 0o600))
		check(t, os.Mkdir(s.path("n3", "claims", "default_noted"), 0o755)) // of a claim that is newer than the note
		s.restoreOnFirstNode(backup)
		s.open("n2", "n3")
		s.expectServing(7)
		n = s.nodes["n1"]
		must(n.Pods.Delete(s.ctx, "default/later-0"))(t) // as any update does
		time.Sleep(5 * time.Second)
		s.expectServing(7)
		if _, err := os.Stat(orders); err != nil || !hasEvent(s.nodes["n3"], "Warning", "called off") {
			t.Errorf("the data of the second claim is gone, or no warning names it: %v", err)
		}

		if row, err := n.Claims.Get(s.ctx, "default/noted"); row.Value.Status.Node != "n3" {
			t.Errorf("the directory that is newer than its note is not adopted: %v", err)
		}
	})
}

func TestRunbookClaimWithDirectoriesOnSeveralNodes(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		backup := s.backUp()
		s.rollOut(s.nodes["n1"], "default/later", databaseOn("n3"))
		check(t, os.MkdirAll(s.claimDir("n1", "default/later-0"), 0o755))
		check(t, os.MkdirAll(s.claimDir("n2", "default/later-0"), 0o755))
		s.restoreOnFirstNode(backup)

		expectWait := func(text string) {
			s.within(siteFailover, "the pod says: "+text, func() bool {
				p := s.pod(s.nodes["n1"], "default/later-0").Status
				return p.Node == "" && strings.Contains(p.Message, text)
			})
		}

		must(s.nodes["n1"].Sets.Put(s.ctx, "default/later", databaseOn("")))(t)
		expectWait("may have data of the claim default/data-later-0")
		s.open("n2")
		s.open("n3")
		expectWait("has a directory on each of n1,n2,n3:")
		s.powerOff("n1")
		s.remove("n1", "claims/default_data-later-0")
		s.open("n1")
		expectWait("has a directory on each of n2,n3:")
		s.powerOff("n2")
		n := s.nodes["n1"]
		s.within(2*siteFailover, "n2 is down", func() bool { return !s.nodeStatus(n, "n2").State.HasLease() })
		check(t, n.Forget(s.ctx, "n2"))

		s.within(siteFailover, "the pod is with its data", func() bool {
			p := s.pod(n, "default/later-0").Status
			return p.Ready && p.Node == "n3"
		})
	})
}

func TestLostClaimOfAnEarlierVersionIsNotHandedToANewPod(t *testing.T) {
	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		s.rollOut(n, "default/db", databaseOn(""))
		time.Sleep(time.Second)
		dir, claims := s.runs()[0].Volumes["data-db-0"], table.New[workload.Claim](n.Store, schema.Claims)
		check(t, os.Remove(dir))

		replacePod := func(status workload.ClaimStatus) workload.PodStatus {
			must(claims.Update(s.ctx, "default/data-db-0", func(c *workload.Claim) error {
				c.Status = status
				return nil
			}))(t)
			must(n.Pods.Delete(s.ctx, "default/db-0"))(t)
			time.Sleep(2 * time.Second)
			return s.pod(n, "default/db-0").Status
		}

		p := replacePod(workload.ClaimStatus{Node: "n1"})
		if p.Ready || !strings.Contains(p.Message, "has lost its data") {
			t.Fatalf("the pod without its data has %+v", p)
		}

		if p := replacePod(workload.ClaimStatus{Node: "n1", New: true}); !p.Ready {
			t.Errorf("the claim's first pod has never started, and its second has %+v", p)
		}
	})
}
