package scenarios

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// expectStarts waits for what a change may bring, and counts the runs so far.
func (s *simulation) expectStarts(after string, want int) {
	s.t.Helper()
	time.Sleep(3 * failover)
	starts := 0
	for _, n := range s.startsByPod() {
		starts += n
	}
	if starts != want {
		s.t.Fatalf("after %s: %d starts, want %d", after, starts, want)
	}
}

func TestChangedConfigurationRollsTheSetsThatAskForIt(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 4, Configure: learnersOnly}, func(s *simulation) {
		n := s.Node("n4")
		putMap := func(key, value string) {
			must(n.ConfigMaps.Put(s.ctx, key, cluster.ConfigMap{
				Data:   map[string]string{"LEVEL": value},
				Labels: map[string]string{"at": time.Now().Format("150405")},
			}))(t)
		}

		putSecret := func(value string) {
			must(n.Secrets.Put(s.ctx, "a/db", cluster.Secret{Data: map[string][]byte{"PW": []byte(value)}}))(t)
		}

		putMap("a/app", "1")
		putSecret("one")
		set := workload.Set{
			Replicas: 1,
			Pod: workload.Pod{
				Image:   "1",
				EnvFrom: []workload.EnvSource{{ConfigMap: "app"}, {Secret: "db"}, {ConfigMap: "extra", Optional: true}},
			},
		}

		s.rollOut(n, "a/web", set)
		putMap("a/app", "2")
		s.expectStarts("a change that nobody follows", 1)

		set.RollOn = []string{"ConfigMap/*", "Secret/db"}
		s.rollOut(n, "a/web", set)
		putMap("a/app", "2")
		putMap("a/unused", "1")
		putMap("b/app", "1")
		putSecret("one")
		check(t, n.Secrets.RotateKey(s.ctx))
		s.expectStarts("RollOn, the same values, others' values and a new key", 1)
		putMap("a/app", "3")
		s.expectStarts("a changed ConfigMap", 2)
		putSecret("two")
		s.expectStarts("a changed Secret", 3)
		if runs := s.runs(); len(runs) != 1 || runs[0].Sourced["LEVEL"] != "3" || runs[0].Sourced["PW"] != "two" {
			t.Fatalf("%+v", runs)
		}

		must(n.ConfigMaps.Delete(s.ctx, "a/app"))(t)
		s.expectStarts("a deletion", 3)
		putMap("a/app", "3")
		s.expectStarts("the same ConfigMap again", 3)
		putMap("a/extra", "4")
		s.expectStarts("an optional ConfigMap that appears", 4)

		check(t, s.Node(n.Leader()).Shutdown(s.ctx))
		s.expectStarts("a change of the leader", 4)
		set.Pod.Image = "2"
		s.rollOut(n, "a/web", set)
		putMap("a/app", "5")
		s.expectStarts("a new template and a change", 6)
		must(n.Sets.Rollback(s.ctx, "a/web", 0))(t)
		s.expectStarts("a rollback", 7)
		if s.runs()[0].Image != "1" {
			t.Error("the rollback has not passed the changes of the configuration")
		}

		set.Pod.Image, set.RollOn = "1", nil
		s.rollOut(n, "a/web", set)
		putMap("a/app", "6")
		s.expectStarts("the end of RollOn", 7)

		for _, invalid := range []workload.Set{
			{RollOn: []string{"app"}},
			{RollOn: []string{"Secret/A"}},
			{Kind: workload.Job, RollOn: []string{"Secret/*"}},
		} {
			if err := invalid.Validate(); err == nil || !strings.Contains(err.Error(), "rollOn") {
				t.Errorf("%v: %v", invalid.RollOn, err)
			}
		}
	})
}

func TestReloaderAnnotationsRollAManifest(t *testing.T) {
	const text = `{apiVersion: v1, kind: ConfigMap, metadata: {name: app}, data: {LEVEL: "%s"}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: quiet, annotations: {reloader.stakater.com/ignore: "true"}}, data: {OTHER: "%s"}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db, annotations: {%s}}, spec: {selector: {matchLabels: {a: b}}, template: {
  metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: "%s", envFrom: [{configMapRef: {name: app}}, {configMapRef: {name: quiet}}]}]}}}}`

	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		const auto = `reloader.stakater.com/auto: "true"`
		for _, step := range []struct {
			what, app, quiet, annotation, image string
			starts                              int
		}{
			{"the start", "1", "1", "", "1", 1},
			{"the annotation, as if a new version had learnt to read it", "1", "1", auto, "1", 1},
			{"a change that is to be ignored", "1", "2", auto, "1", 1},
			{"a change", "2", "2", auto, "1", 2},
			{"a change together with the template", "3", "2", auto, "2", 3},
			{"a change of what it does not name", "4", "2", `configmap.reloader.stakater.com/reload: "other, quiet"`, "2", 3},
		} {
			s.applyText(n, fmt.Sprintf(text, step.app, step.quiet, step.annotation, step.image))
			s.expectStarts(step.what, step.starts)
		}

		revisions := must(n.Manifests.History(s.ctx, "StatefulSet/default/db"))(t)
		if len(revisions) != 3 || s.runs()[0].Sourced["LEVEL"] != "3" {
			t.Errorf("%d revisions; %v", len(revisions), s.runs()[0].Sourced)
		}

		unread := s.applyText(n, fmt.Sprintf(text, "4", "2",
			`reloader.stakater.com/search: "true", secret.reloader.stakater.com/reload: "db-.*"`, "2"))[2].Unread
		if all := strings.Join(unread, " "); !strings.Contains(all, "annotations.reloader.stakater.com/search") ||
			!strings.Contains(all, "secret.reloader") {
			t.Error(unread)
		}
	})
}
