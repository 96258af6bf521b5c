package quota

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestTallyFollowsPods(t *testing.T) {
	quota := decodeYAML[corev1.ResourceQuota](t, "spec: {hard: {pods: 9, count/pods: 9, cpu: 9}}")
	tally := &podTally{pods: map[string]talliedPod{}, classes: map[classKey]*podClass{}}

	for _, step := range []struct {
		what, pod   string
		version     raftstore.Revision // 0 if the pod is gone
		cpu         string
		isFinished  bool
		want        string
		wantClasses int
		wantChange  bool
	}{
		{"a first pod", "a", 1, "1", false, "count/pods=1 cpu=1 pods=1", 1, true},
		{"a pod with the same spec", "b", 2, "1", false, "count/pods=2 cpu=2 pods=2", 1, true},
		{"a pod with another spec", "c", 3, "500m", false, "count/pods=3 cpu=2500m pods=3", 2, true},
		{"a new status", "c", 3, "500m", false, "count/pods=3 cpu=2500m pods=3", 2, false},
		{"a new spec", "c", 4, "1", false, "count/pods=3 cpu=3 pods=3", 1, true},
		{"a pod finishes", "a", 1, "1", true, "count/pods=3 cpu=2 pods=2", 2, true},
		{"a finished pod goes", "a", 0, "", false, "count/pods=2 cpu=2 pods=2", 1, true},
		{"an unknown pod goes", "d", 0, "", false, "count/pods=2 cpu=2 pods=2", 1, false},
		{"a running pod goes", "b", 0, "", false, "count/pods=1 cpu=1 pods=1", 1, true},
		{"the last pod goes", "c", 0, "", false, "", 0, true},
	} {
		spec := fmt.Appendf(nil, `{"containers": [{"resources": {"requests": {"cpu": %q}}}]}`, step.cpu)
		state := podview.State{Version: step.version, Finished: step.isFinished, Spec: func() []byte { return spec }}

		before := tally.changes
		tally.update(nil, kube.Name{Name: step.pod}, func(kube.Reader, kube.Name) (podview.State, bool) {
			return state, step.version != 0
		})

		sum := tally.sumUnder(quota)
		delete(sum, corev1.ResourceRequestsCPU) // another name of cpu

		if got := formatAmounts(sum); got != step.want {
			t.Errorf("%s: the sum is %q, want %q", step.what, got, step.want)
		}
		if len(tally.classes) != step.wantClasses {
			t.Errorf("%s: the tally keeps %d classes, want %d", step.what, len(tally.classes), step.wantClasses)
		}
		if hasChanged := tally.changes != before; hasChanged != step.wantChange {
			t.Errorf("%s: the tally has changed: %v, want %v", step.what, hasChanged, step.wantChange)
		}
	}
}

func TestCounterReadsOnlyChangedPods(t *testing.T) {
	for name, isCompacted := range map[string]bool{"with the history": false, "without the history": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testCounterReadsOnlyChangedPods(t, isCompacted) })
		})
	}
}

func testCounterReadsOnlyChangedPods(t *testing.T, isCompacted bool) {
	ctx, store := t.Context(), raftstoretest.New(t, 1).Leader()
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	putPod := func(key, cpu string) {
		spec := fmt.Appendf(nil, `{"containers": [{"resources": {"requests": {"cpu": %q}}}]}`, cpu)
		check(store.Put(ctx, keys.Pods+key, spec))
	}

	var read []string
	c := &counter{
		Quotas:  &Quotas{registry: &registry.Registry{Store: storage.New(store)}},
		store:   store,
		tallies: map[string]*podTally{},
		podStates: func(r kube.Reader, name kube.Name) (podview.State, bool) {
			read = append(read, name.String())
			row, exists := r.Get(keys.Pods + name.String())
			return podview.State{Version: row.Mod, Spec: func() []byte { return row.Value }}, exists
		},
	}

	quota := decodeYAML[corev1.ResourceQuota](t, "spec: {hard: {pods: 9, cpu: 9}}")
	expectPass := func(wantSum string, wantRead ...string) {
		t.Helper()
		read = nil
		check(nil, c.followPods(ctx))
		tally, err := c.tallyOf(ctx, "team")
		check(tally, err)

		slices.Sort(read)
		if !slices.Equal(read, wantRead) {
			t.Errorf("the pass has read %q, want %q", read, wantRead)
		}

		sum := tally.sumUnder(quota)
		delete(sum, corev1.ResourceRequestsCPU) // another name of cpu
		if got := formatAmounts(sum); got != wantSum {
			t.Errorf("the sum is %q, want %q", got, wantSum)
		}
	}

	for _, key := range []string{"team/changed", "team/deleted", "team/same", "team2/other"} {
		putPod(key, "1")
	}
	expectPass("count/pods=3 cpu=3 pods=3", "team/changed", "team/deleted", "team/same")

	putPod("team/changed", "2")
	check(store.Delete(ctx, keys.Pods+"team/deleted"))
	putPod("team/new", "4")
	putPod("team2/other", "8")
	if isCompacted {
		check(nil, store.Compact(ctx, store.Revision()))
	}

	expectPass("count/pods=3 cpu=7 pods=3", "team/changed", "team/deleted", "team/new")
}
