package scenarios

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/oracletest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// kubeHistory is a line of what "kube owners" of bench/peers prints.
type kubeHistory struct {
	Seed  uint64
	Steps []kubeStep
}

type kubeStep struct {
	Verb, Kind, Name string
	Body             json.RawMessage
	Failed           bool

	Objects []*comparedObject // at rest after the step
}

// TestAsKube sends random histories to the API server, and compares the objects at rest after each step with the
// objects under Kubernetes 1.37.0: under its controllers of all sets, its garbage collector and its check of quotas.
// There kube-apiserver, the kubelet, the quota controller and the protection of claims are small stand-ins.
//
//	bench/peers/build kube && bench/.peers/kube owners 100 1 |
//		gzip -9n >cluster/apiserver/internal/scenarios/testdata/kube-1.37.0.jsonl.gz
//
// The default scale takes the first 10, and the histories that have found a fault:
//
//	for seed in 1076 1118 2226 2247 20270201 20270282; do bench/.peers/kube owners 1 $seed; done |
//		gzip -9n >cluster/apiserver/internal/scenarios/testdata/kube-1.37.0-pinned.jsonl.gz
//
// The nightly run makes fresh ones, in the file that CLUSTERPARTS_KUBE names.
//
// The generator's comments name the corners that it avoids. A history ends at a step that differs for one of the causes
// that kubeDifference.explain knows.
func TestAsKube(t *testing.T) {
	scale.Gate(t)

	histories, steps := 0, 0
	ended := map[string]int{}
	for _, history := range readKubeHistories(t) {
		t.Run(fmt.Sprint("seed ", history.Seed), func(t *testing.T) {
			r := &kubeReplay{ran: map[string]bool{}, theirs: newObjectHistory(), ours: newObjectHistory()}
			servertest.Run(t, r.configure(t), func(t *testing.T, c *servertest.Cluster) {
				r.c = c
				agreed, cause := r.replay(t, history.Steps)
				histories++
				steps += agreed
				if cause != "" {
					ended[cause]++
				}
			})
		})
	}

	t.Logf("%d histories, %d steps agree; ended as intended: %v", histories, steps, ended)
	if steps == 0 {
		t.Error("no step was compared")
	}
}

func readKubeHistories(t *testing.T) []kubeHistory {
	if name := os.Getenv("CLUSTERPARTS_KUBE"); name != "" {
		return oracletest.First[kubeHistory](t, name, math.MaxInt)
	}

	recorded := oracletest.First[kubeHistory](t, "testdata/kube-1.37.0.jsonl.gz", scale.N(scale.ForRace(100, 20)))
	return append(recorded, oracletest.First[kubeHistory](t, "testdata/kube-1.37.0-pinned.jsonl.gz", math.MaxInt)...)
}

// kubeReplay takes one cluster through one history.
type kubeReplay struct {
	c            *servertest.Cluster
	theirs, ours *objectHistory

	mu           sync.Mutex
	refusedImage string
	ran          map[string]bool // by the pod's UID
}

func (r *kubeReplay) configure(t *testing.T) (cfg servertest.Config) {
	cfg.Server = func(cfg *apiserver.Config) { cfg.Admit = r.admit }
	cfg.Cluster.Node.Probe = func(context.Context, cluster.Running) error { return nil }
	cfg.Cluster.Node.Run = func(ctx context.Context, pod cluster.Running) error {
		r.mu.Lock()
		if r.ran[pod.UID()] {
			t.Errorf("pod %s has restarted", pod.Name)
		}
		r.ran[pod.UID()] = true
		r.mu.Unlock()

		<-ctx.Done()
		return ctx.Err()
	}

	return cfg
}

func (r *kubeReplay) admit(_ context.Context, a *apiserver.Admission) error {
	if a.Resource != "pods" || a.Subresource != "" || a.Operation != "CREATE" {
		return nil
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if (servertest.Answer{Object: &kube.Object{Object: a.Object}}).At("spec.containers.0.image") == r.refusedImage {
		return errors.New("the image is refused")
	}
	return nil
}

// replay returns how many steps agree, and the cause of an intended difference that has ended the history.
func (r *kubeReplay) replay(t *testing.T, steps []kubeStep) (agreed int, cause string) {
	var story strings.Builder
	for i, step := range steps {
		before := r.theirs.objects
		fmt.Fprintf(&story, "%d: %s\n", i, r.describeStep(step))
		failure := r.playStep(step)

		r.theirs.observe(i, step.Objects)
		r.awaitRest(i)
		if slices.Equal(r.ours.describe(), r.theirs.describe()) && step.Failed == (failure != "") {
			continue
		}

		isParallel := strings.Contains(story.String(), `"podManagementPolicy":"Parallel"`)
		cause = kubeDifference{step, failure, isParallel, before, r.theirs.objects, r.ours.objects}.explain()
		if cause == "" {
			t.Errorf("after\n%sthe request failed in Kubernetes: %v; here: %q\n%s",
				&story, step.Failed, failure, diffDescriptions(r.theirs.describe(), r.ours.describe()))
		}
		return i, cause
	}

	return len(steps), ""
}

func (r *kubeReplay) describeStep(step kubeStep) string {
	target := findByName(r.theirs.objects, step.Kind, step.Name)
	if step.Verb == "create" || target == nil {
		return fmt.Sprintf("%s %s %s %s", step.Verb, step.Kind, step.Name, step.Body)
	}
	return fmt.Sprintf("%s (%s) %s", step.Verb, target.description, step.Body)
}

// awaitRest waits longer only while the objects differ: a refused pod or a CronJob may take a minute.
func (r *kubeReplay) awaitRest(step int) {
	for _, seconds := range []time.Duration{6, 10, 20, 40, 40} {
		time.Sleep(seconds * time.Second)
		r.ours.observe(step, r.listObjects())
		if slices.Equal(r.ours.describe(), r.theirs.describe()) {
			return
		}
	}
}

// comparedKinds has the path of each kind's group.
var comparedKinds = map[string]string{
	"ConfigMap": coreNS, "PersistentVolumeClaim": coreNS, "Pod": coreNS, "ReplicationController": coreNS,
	"ResourceQuota": coreNS, "DaemonSet": appsNS, "Deployment": appsNS, "ReplicaSet": appsNS, "StatefulSet": appsNS,
	"CronJob": setsBatch, "Job": setsBatch,
}

func collectionOfKind(kind string) string {
	return cmp.Or(comparedKinds[kind], appsNS) + strings.ToLower(kind) + "s"
}

// listObjects returns the objects of each kind in the order of their numbers.
func (r *kubeReplay) listObjects() (all []*comparedObject) {
	for _, kind := range slices.Sorted(maps.Keys(comparedKinds)) {
		var list struct{ Items []*comparedObject }
		if err := json.Unmarshal([]byte(r.c.Get(collectionOfKind(kind)).Body), &list); err != nil {
			r.c.T.Fatal(err)
		}

		slices.SortStableFunc(list.Items, func(a, b *comparedObject) int {
			return len(a.Metadata.Name) - len(b.Metadata.Name)
		})

		for _, o := range list.Items {
			o.Kind = kind
			if o.Metadata.Name != "kube-root-ca.crt" {
				all = append(all, o)
			}
		}
	}

	return all
}

// playStep returns the message of a request that fails.
func (r *kubeReplay) playStep(step kubeStep) (failure string) {
	name, body := step.Name, string(step.Body)
	for theirs, ours := range pairObjects(r.theirs.objects, r.ours.objects) {
		body = strings.ReplaceAll(body, theirs.Metadata.UID, ours.Metadata.UID)
		if theirs.Kind == step.Kind && theirs.Metadata.Name == step.Name {
			name = ours.Metadata.Name
		}
	}

	var answer servertest.Answer
	switch at := collectionOfKind(step.Kind); step.Verb {
	case "create":
		answer = r.c.Try("POST", at, body)
	case "patch":
		answer = r.c.Try("STRATEGIC", at+"/"+name, body)
	case "delete":
		answer = r.c.Try("DELETE", at+"/"+name, body)
	case "restore":
		r.restoreBackup()
	case "refuse":
		r.mu.Lock()
		r.refusedImage = step.Name
		r.mu.Unlock()
	}

	if answer.Code >= 300 {
		return answer.At("message")
	}
	return ""
}

// restoreBackup deletes the sets and all that they have made, and creates them again without owners and status.
func (r *kubeReplay) restoreBackup() {
	kinds := []string{
		"PersistentVolumeClaim", "Pod", "ReplicaSet", "ControllerRevision", "DaemonSet", "Deployment",
		"ReplicationController", "StatefulSet",
	}

	backup := map[string][]*kube.Object{}
	for _, kind := range kinds {
		backup[kind] = r.listByAge(kind)
	}

	for _, kind := range slices.Backward(kinds) {
		for _, o := range r.listByAge(kind) {
			r.c.Do("DELETE", collectionOfKind(kind)+"/"+o.GetName(), "propagationPolicy: Background")
		}
		time.Sleep(2 * time.Second)
	}

	for _, kind := range kinds {
		for _, o := range backup[kind] {
			o.Object["metadata"] = map[string]any{
				"name": o.GetName(), "labels": o.GetLabels(), "annotations": o.GetAnnotations(),
			}
			delete(o.Object, "status")
			delete(kube.Field[map[string]any](o, "spec"), "nodeName")

			r.c.Do("POST", collectionOfKind(kind), string(kube.Encode(o.Object)))
			time.Sleep(2 * time.Second)
		}
	}
}

func (r *kubeReplay) listByAge(kind string) (all []*kube.Object) {
	for _, item := range kube.Field[[]any](r.c.Get(collectionOfKind(kind)).Object, "items") {
		all = append(all, &kube.Object{Object: item.(map[string]any)})
	}

	slices.SortStableFunc(all, func(a, b *kube.Object) int {
		return a.GetCreationTimestamp().Compare(b.GetCreationTimestamp().Time)
	})
	return all
}
