package workload

import (
	"slices"
	"testing"
	"time"
)

func TestClaimsOfAScaleDownGoAfterTheirPods(t *testing.T) {
	in := Input{Key: "default/db", Now: time.Unix(1, 0), Set: Set{
		Kind: StatefulSet, Replicas: 5, Unordered: true, Claims: []Claim{{Name: "data"}}, DeleteClaimsOnScaleDown: true,
	}}
	expectDeleted := func(want ...string) Changes {
		t.Helper()
		c, err := Plan(in)
		in.Status = c.Status
		if err != nil || !slices.Equal(c.DeleteClaims, want) {
			t.Fatalf("deletes %q, want %q; %v", c.DeleteClaims, want, err)
		}
		return c
	}

	in.Pods = expectDeleted().Create
	expectDeleted()

	in.Set.Replicas, in.Pods = 1, in.Pods[:4] // db-4 is missing at that moment
	expectDeleted("data-db-4")
	for i := range in.Pods[1:] {
		in.Pods[1+i].Status.Stop = Delete
	}
	in.Set.Replicas = 2 // db-1 is wanted again before it has stopped
	expectDeleted()

	in.Pods, in.Limit = in.Pods[:2], 1
	if c := expectDeleted("data-db-3"); c.Again == 0 {
		t.Error("no further plan is asked for")
	}
	expectDeleted("data-db-2")
	in.Pods = in.Pods[:1]
	expectDeleted()
}

// Kubernetes' conformance test repairs the pods of a set that waits to shrink one after the other, with a command in
// each. It fails if the last pod is removed as soon as the others are ready.
func TestScaleDownLetsTheLastPodRecoverWithTheOthers(t *testing.T) {
	began := time.Unix(1000, 0)
	in := Input{Key: "default/db", Now: began, Set: Set{Kind: StatefulSet, Replicas: 3, Unordered: true}}
	plan := func(wantDeleted int) Changes {
		t.Helper()
		c, err := Plan(in)
		if err != nil || len(c.Delete) != wantDeleted {
			t.Fatalf("deletes %d pods, want %d; %v", len(c.Delete), wantDeleted, err)
		}
		return c
	}

	in.Pods = plan(0).Create
	for i := range in.Pods {
		in.Pods[i].Status = PodStatus{Node: "n1", Phase: Running, ReadySince: began, ReadyFor: time.Minute}
	}

	in.Set.Replicas, in.Set.Unordered = 0, false
	in.Now = began.Add(time.Hour)
	plan(0)

	for i := range 2 {
		in.Pods[i].Status.Ready, in.Pods[i].Status.ReadySince = true, in.Now
	}
	if c := plan(0); c.Again != recoveryPatience {
		t.Errorf("the next plan is in %v", c.Again)
	}

	in.Pods[2].Status.Ready = true
	plan(1)

	in.Pods[2].Status.Ready = false
	in.Now = in.Now.Add(recoveryPatience)
	plan(1)
}
