package quota

import (
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	"github.com/clusterparts/clusterparts/raftstore"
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
