package cluster_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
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

func TestRunbookClaimsThatTheStoreLacks(t *testing.T) {
	atSite(t, func(s *site) {
		backup := s.backUp()
		s.rollOut(s.nodes["n1"], "default/later", databaseOn("n3"))
		s.powerOff(siteNodes...)
		for _, name := range siteNodes {
			s.remove(name, "store")
		}
		must(raftstore.RestoreWith(s.storeOf("n1"), backup, raftstore.RestoreOptions{AdvanceRevision: true}))(t)
		s.open("n1")
		n := s.nodes["n1"]
		must(n.Sets.Put(s.ctx, "default/later", databaseOn("")))(t) // as a program does when it starts
		s.within(siteFailover, "the pod waits for the other nodes", func() bool {
			return strings.Contains(s.pod(n, "default/later-0").Status.Message, "may have data of the claim default/data-later-0")
		})
		s.open("n2", "n3")
		s.expectServing(7)
		rows := filepath.Join(s.claimDir("n3", "default/later-0"), "rows")
		if got := string(must(os.ReadFile(rows))(t)); got != "++" || !hasEvent(s.nodes["n3"], "Warning", "default/data-later-0") {
			t.Fatalf("the claim that the backup lacks has %q", got)
		}

		// A claim that was deleted does not come back with its machine.
		s.powerOff("n3")
		s.within(siteFailover, "n3 is down", func() bool { return !s.nodeStatus(n, "n3").State.HasLease() })
		check(t, n.Forget(s.ctx, "n3"))
		must(n.Sets.Delete(s.ctx, "default/later"))(t)
		must(n.Claims.Delete(s.ctx, "default/data-later-0"))(t)
		s.within(siteFailover, "the claim is gone", func() bool { _, err := n.Claims.Get(s.ctx, "default/data-later-0"); return err != nil })
		s.remove("n3", "store")
		s.open("n3")
		s.rollOut(n, "default/later", databaseOn("n3"))
		s.expectServing(7)
		aside := must(filepath.Glob(s.path("n3", "claims", "deleted", "default_data-later-0.*", "rows")))(t)
		if got := string(must(os.ReadFile(rows))(t)); got != "+" || len(aside) != 1 || !hasEvent(s.nodes["n3"], "Warning", "set aside") {
			t.Errorf("the new claim has %q, and %v is set aside", got, aside)
		}
	})
}

func TestLostClaimOfAnEarlierVersionIsNotHandedToANewPod(t *testing.T) {
	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		s.rollOut(n, "default/db", databaseOn(""))
		time.Sleep(time.Second)
		dir, claims := s.runs()[0].Volumes["data-db-0"], table.New[workload.Claim](n.Store, schema.Claims)
		check(t, os.Remove(dir))
		replacePod := func(status workload.ClaimStatus) workload.PodStatus {
			must(claims.Update(s.ctx, "default/data-db-0", func(c *workload.Claim) error { c.Status = status; return nil }))(t)
			must(n.Pods.Delete(s.ctx, "default/db-0"))(t)
			time.Sleep(2 * time.Second)
			return s.pod(n, "default/db-0").Status
		}
		if p := replacePod(workload.ClaimStatus{Node: "n1"}); p.Ready || !strings.Contains(p.Message, "has lost its data") {
			t.Fatalf("the pod without its data has %+v", p)
		}
		if p := replacePod(workload.ClaimStatus{Node: "n1", New: true}); !p.Ready {
			t.Errorf("the claim's first pod has never started, and its second has %+v", p)
		}
	})
}
