package scenarios

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const guardedJob = `{apiVersion: batch/v1, kind: Job, metadata: {name: a}, spec: {template: {spec: {restartPolicy: OnFailure,
  securityContext: {seccompProfile: {type: RuntimeDefault}}, containers: [{name: c, resources: {limits: {memory: 1Ki}}}]}}}}`

func guardedPod(s *simulation, n *cluster.Node) workload.Pod {
	time.Sleep(10 * time.Second)
	for row, err := range n.Pods.All(s.ctx) {
		check(s.t, err)
		return row.Value
	}
	s.t.Fatal("there is no pod")
	return workload.Pod{}
}

func TestGuardThatIsNotEnforcedRefuses(t *testing.T) {
	succeed := func(context.Context, cluster.Running) error { return nil }
	declared := cluster.Goroutines{"": succeed}.Run
	for name, c := range map[string]struct {
		cfg        cluster.Config
		phase      workload.Phase
		unenforced []string
	}{
		"refused":     {cluster.Config{Run: declared, Waive: []string{"sysctls"}}, workload.Starting, nil},
		"waived":      {cluster.Config{Run: declared, Waive: []string{"seccompProfile"}}, workload.Succeeded, []string{"limits.memory", "seccompProfile"}},
		"a plain Run": {cluster.Config{Run: succeed}, workload.Succeeded, nil},
	} {
		c.cfg.Resources = map[string]int64{"memory": 1 << 20} // only Linux offers some by default
		onOneNode(t, c.cfg, func(s *simulation, n *cluster.Node) {
			s.applyText(n, guardedJob)
			got := guardedPod(s, n).Status
			if got.Phase != c.phase || got.Restarts != 0 || got.Ready || !slices.Equal(got.Unenforced, c.unenforced) ||
				strings.Contains(got.Message, "seccompProfile") != (c.phase == workload.Starting) {
				t.Errorf("%s: %+v", name, got)
			}
		})
	}
}

func TestPodStoredWithoutItsGuardsRestartsWithAWarning(t *testing.T) {
	scale.Gate(t)

	run := cluster.Goroutines{"": func(context.Context, cluster.Running) error { return exitCode(1) }}.Run
	for _, text := range []string{
		strings.Replace(guardedJob, "spec: {template", "spec: {backoffLimit: 100, template", 1),
		`{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {securityContext: {seccompProfile: {type: RuntimeDefault}}, containers: [{name: c}]}}`,
	} {
		onOneNode(t, cluster.Config{Run: run}, func(s *simulation, n *cluster.Node) {
			s.applyText(n, text)
			p := guardedPod(s, n)
			p.Security = workload.Security{} // as a release has stored it
			must(n.Store.Put(s.ctx, n.Pods.Prefix()+p.Key(), must(json.Marshal(p))(t)))(t)
			check(t, n.Close())
			n = must(s.Start("n1"))(t)
			check(t, n.WaitReady(s.ctx))
			time.Sleep(time.Minute)
			got := guardedPod(s, n).Status

			warnings := slices.DeleteFunc(n.Events(), func(e cluster.Event) bool {
				return !strings.Contains(e.Message, "without the guards")
			})

			if got.Restarts < 2 || got.Placement != p.Status.Placement ||
				!slices.Contains(got.Unenforced, "seccompProfile") || len(warnings) != 1 {
				t.Errorf("%+v, with the warnings %v", got, warnings)
			}
		})
	}
}
