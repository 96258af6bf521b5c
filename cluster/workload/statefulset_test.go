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
