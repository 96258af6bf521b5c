package workload

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// setLab is an upgradeLab that also plays admission.
type setLab struct {
	*upgradeLab
	// judge may change a waiting pod, and returns why the pod is refused. Default: all pods are admitted.
	judge func(*Pod) string
}

func inSetLab(t *testing.T, name string, test func(*setLab)) {
	inUpgradeLab(t, name, manifestPrefix, func(l *upgradeLab) {
		l.startLeading(FromManifest)
		test(&setLab{l, func(*Pod) string { return "" }})
	})
}

func (l *setLab) update(write func(*raftstore.Tx) error) {
	l.Helper()
	l.check(l.store.Update(l.Context(), write))
}

// rest admits, starts and stops pods until nothing is left to do, and returns the pods.
func (l *setLab) rest() (pods []Pod) {
	l.Helper()
	for round, busy := 0, true; busy; round++ {
		if round == 500 {
			l.Fatalf("the pods do not come to rest: %s", podNames(pods))
		}

		time.Sleep(time.Second)
		busy, pods = false, nil
		for row, err := range l.Pods.All(l.Context()) {
			l.check(nil, err)
			pods = append(pods, row.Value)
			busy = l.advance(row) || busy
		}
	}

	return pods
}

// advance reports whether the pod had a step to take.
func (l *setLab) advance(row table.Row[Pod]) bool {
	p := &row.Value
	switch {
	case p.AwaitsAdmission():
		why := l.judge(p)
		_, err := l.store.Update(l.Context(), func(tx *raftstore.Tx) error {
			if why != "" {
				return l.Pods.RefuseTx(tx, row.Key, row.Revision, why)
			}
			return l.Pods.AdmitTx(tx, row)
		})

		if !errors.Is(err, raftstore.ErrConflict) && !errors.Is(err, raftstore.ErrNotFound) {
			l.check(nil, err)
		}

		return why == "" || why != p.Status.Message
	case p.Finished():
		return false
	case p.Status.Stop != "":
		l.check(l.Pods.Release(l.Context(), p, ""))
	case p.Status.Node == "":
		node := map[bool]string{false: "n1", true: p.Origin.Node}[p.Origin.Node != ""]
		l.check(l.Pods.Bind(l.Context(), scheduler.Placement{Pod: scheduler.ParseRef(row.Key), Node: node}))
	case !p.Status.Ready:
		_, err := l.Pods.Report(l.Context(), p, func(s *PodStatus) {
			s.Phase, s.Ready, s.ReadySince = Running, true, time.Now()
		})
		if !errors.Is(err, ErrMoved) {
			l.check(nil, err)
		}
	default:
		return false
	}

	return true
}

// setText returns the manifest of a set whose pods are admitted.
func setText(kind, name, spec, image string) string {
	version, template := "apps/v1", "selector: {matchLabels: {app: web}}, "
	template += "template: {metadata: {labels: {app: web}}, spec: {containers: [{name: main, image: " + image
	if kind == "Job" || kind == "CronJob" {
		version = "batch/v1"
		template = "template: {spec: {restartPolicy: Never, containers: [{name: main, image: " + image
	}
	if strings.Contains(spec, "volumeClaimTemplates") {
		template += ", volumeMounts: [{name: data, mountPath: /data, readOnly: true}]"
	}

	template += "}]}}"
	if kind == "CronJob" {
		template = "jobTemplate: {spec: {" + template + "}}"
	}

	return fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: %s, labels: {app: web}, "+
		"annotations: {%s: 'true', %s: 'true'}}, spec: {%s, %s}}",
		version, kind, name, AnnotationAdmitPods, AnnotationAdoptable, template, spec)
}

func (l *setLab) putSet(kind, name, spec, image string) []Pod {
	l.Helper()
	l.check(l.Manifests.Put(l.Context(), kind+"/default/"+name, yamlToJSON(l, setText(kind, name, spec, image))))
	return l.rest()
}

func (l *setLab) statusOf(kind, name string) Status {
	l.Helper()
	s, err := l.Manifests.Status(l.Context(), kind+"/default/"+name)
	l.check(nil, err)
	return s
}

func podNames(pods []Pod) (names []string) {
	for _, p := range pods {
		names = append(names, p.Name)
	}
	return names
}

func podsWith(pods []Pod, test func(*Pod) bool) []Pod {
	return slices.DeleteFunc(slices.Clone(pods), func(p Pod) bool { return !test(&p) })
}

func isReady(p *Pod) bool { return p.Status.Ready }

func TestRefusedPodsAreBoundedAndShowOnTheSet(t *testing.T) {
	scale.Gate(t)

	for kind, spec := range map[string]string{
		"Deployment":  "replicas: 100000",
		"ReplicaSet":  "replicas: 100000",
		"StatefulSet": "replicas: 100000, podManagementPolicy: Parallel",
		"Job":         "parallelism: 100000, completions: 100000",
	} {
		inSetLab(t, kind, func(l *setLab) {
			admitted := map[string]bool{}
			l.judge = func(p *Pod) string {
				if len(admitted) == 2 && !admitted[p.Name] {
					return "the quota is 2"
				}
				admitted[p.Name] = true
				return ""
			}

			pods := l.putSet(kind, "web", spec, "v1")
			if ready := podsWith(pods, isReady); len(ready) != 2 || len(pods) > 2+maxPodsPerWrite {
				l.Errorf("%d pods, of which %d run", len(pods), len(ready))
			}
			s := l.statusOf(kind, "web")
			if s.Refusal != "the quota is 2" || s.Waiting != len(pods)-2 || s.Failed != 0 {
				l.Errorf("the status is %+v", s)
			}
		})
	}
}

func TestAMendedTemplateReplacesRefusedPods(t *testing.T) {
	for _, c := range []struct{ kind, spec string }{
		{"Deployment", "replicas: 2"},
		{"ReplicaSet", "replicas: 2"},
		{"StatefulSet", "replicas: 2"},
		{"StatefulSet", "replicas: 2, updateStrategy: {type: OnDelete}"},
		{"DaemonSet", "updateStrategy: {type: OnDelete}"},
	} {
		inSetLab(t, c.kind, func(l *setLab) {
			l.judge = func(p *Pod) string { return map[string]string{"bad": "not this image"}[p.Image] }
			if pods := l.putSet(c.kind, "web", c.spec, "bad"); len(podsWith(pods, isReady)) > 0 {
				l.Errorf("a refused pod runs: %s", podNames(pods))
			}

			pods := l.putSet(c.kind, "web", c.spec, "good")
			s := l.statusOf(c.kind, "web")
			if len(pods) != 2 || s.Ready != 2 || s.Refusal != "" || s.State != Complete {
				l.Errorf("the pods are %s, and the status is %+v", podNames(pods), s)
			}
		})
	}
}

func TestAdmissionChangesOnlyNewPods(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		plain := strings.Replace(setText("Deployment", "web", "replicas: 1", "v1"), AnnotationAdmitPods, "other", 1)
		l.check(l.Manifests.Put(l.Context(), "Deployment/default/web", yamlToJSON(l, plain)))
		first := l.rest()[0]

		l.judge = func(p *Pod) string {
			p.Containers = []Container{{Name: "proxy", Image: "proxy"}}
			return ""
		}

		pods := l.putSet("Deployment", "web", "replicas: 2", "v1")
		if len(pods) != 2 || pods[0].UID() != first.UID() || len(pods[0].Containers) != 0 ||
			len(pods[1].Containers) != 1 {
			l.Fatalf("the pods are %+v", pods)
		}

		l.judge = func(*Pod) string { return "the webhook is down" }
		l.check(l.Pods.Evict(l.Context(), pods[1].Key(), "its node is drained"))
		if moved := l.rest()[1]; !moved.Status.Ready || len(moved.Containers) != 1 || moved.UID() == pods[1].UID() {
			l.Errorf("the pod that has moved is %+v", moved)
		}
	})
}

func TestLargeAdmittedPodsCanBeDeleted(t *testing.T) {
	scale.Gate(t)

	inSetLab(t, "", func(l *setLab) {
		l.judge = func(p *Pod) string {
			p.Env = map[string]string{"CONFIG": strings.Repeat("x", 60<<10)}
			return ""
		}

		l.putSet("Deployment", "web", "replicas: 30", "v1")
		if pods := l.putSet("Deployment", "web", "replicas: 0", "v1"); len(pods) > 0 {
			l.Errorf("%d pods stay", len(pods))
		}
	})
}

func TestAdmissionCannotTakeAPodOutOfItsSelector(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		l.judge = func(*Pod) string { return "not yet" }
		p := l.putSet("Deployment", "web", "replicas: 1", "v1")[0]

		row, err := l.Pods.Get(l.Context(), p.Key())
		l.check(nil, err)
		row.Value.Labels["app"] = "other"

		_, err = l.store.Update(l.Context(), func(tx *raftstore.Tx) error { return l.Pods.AdmitTx(tx, row) })
		if err == nil || !strings.Contains(err.Error(), "must match the selector") {
			l.Errorf("the error is %v", err)
		}
	})
}

func TestClaimsComeWithTheAdmissionOfTheirPod(t *testing.T) {
	const spec = "replicas: 2, persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}, " + claimTemplateText
	inSetLab(t, "", func(l *setLab) {
		l.judge = func(p *Pod) string { return map[string]string{"db-1": "no room"}[p.Name] }
		l.putSet("StatefulSet", "db", spec, "v1")

		if c, err := l.Claims.Get(l.Context(), "default/data-db-0"); err != nil || c.Value.Owner == "" {
			l.Errorf("the claim of the admitted pod is %+v: %v", c.Value, err)
		}
		if _, err := l.Claims.Get(l.Context(), "default/data-db-1"); !errors.Is(err, raftstore.ErrNotFound) {
			l.Errorf("the claim of the refused pod: %v", err)
		}
	})
}

func TestJobsOfACronJobAwaitAdmission(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		listJobs := func() (keys []string) {
			for row, err := range l.Sets.All(l.Context()) {
				l.check(nil, err)
				keys = append(keys, row.Key)
			}
			return keys
		}

		l.putSet("CronJob", "tick", "schedule: '* * * * *', concurrencyPolicy: Forbid", "v1")
		time.Sleep(5 * time.Minute)
		jobs := listJobs()
		if pods := l.rest(); len(jobs) != 1 || len(pods) != 0 {
			l.Fatalf("the jobs are %s, and the pods %s", jobs, podNames(pods))
		}

		l.check(l.Sets.Update(l.Context(), jobs[0], func(s *Set) error {
			s.Annotations[AnnotationAwaitsAdmission] = "no jobs here"
			return nil
		}))
		l.rest()
		if s := l.statusOf("CronJob", "tick"); s.Refusal != "no jobs here" || s.Active != 0 {
			l.Errorf("the status is %+v", s)
		}

		l.check(l.Sets.Update(l.Context(), jobs[0], func(s *Set) error {
			delete(s.Annotations, AnnotationAwaitsAdmission)
			s.Pod.Image = "mirror/v1"
			return nil
		}))
		pods := l.rest()
		if s := l.statusOf("CronJob", "tick"); len(pods) != 1 || pods[0].Image != "mirror/v1" || s.Refusal != "" {
			l.Errorf("the pods are %+v, and the status is %+v", pods, s)
		}
	})
}

func TestChangePodByManifestKeepsWhatNoManifestSays(t *testing.T) {
	manifest := func(containers string) json.RawMessage {
		return yamlToJSON(t, "{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: ["+containers+"]}}")
	}

	const app = "{name: app, image: app, env: [{name: A, value: b}]}"
	p, _, err := PodFromManifest(manifest(app))
	if err != nil {
		t.Fatal(err)
	}
	p.AtMostOne, p.Data = true, json.RawMessage(`{"z":1,"a":2}`)

	got, err := ChangePodByManifest(p, manifest(app), manifest("{name: proxy, image: proxy}, "+app))
	if err != nil {
		t.Fatal(err)
	}

	hasBoth := got.Image == "proxy" && len(got.Env) == 0 && len(got.Containers) == 1 &&
		got.Containers[0].Env["A"] == "b"
	if !hasBoth || !got.AtMostOne || string(got.Data) != string(p.Data) {
		t.Errorf("the pod is %+v", got)
	}
}

func TestTwoTemplatesWithOneHashGetTwoNames(t *testing.T) {
	harmless := Set{AdmitPods: true, Pod: Pod{Image: "a"}}
	other := Set{AdmitPods: true, Pod: Pod{Image: "b"}}
	stored := TemplateStatus{Hash: other.templateHash(), Number: 1, Sum: harmless.admissionSum()} // as if they collided

	in := Input{Key: "default/web", Set: other, Now: time.Now(), Status: Status{Templates: []TemplateStatus{stored}}}
	for range 2 {
		changes, err := Plan(in)
		if all := changes.Status.Templates; err != nil || len(all) != 2 || all[0] != stored {
			t.Fatalf("the templates are %+v: %v", all, err)
		}
		in.Status = changes.Status
	}
}
