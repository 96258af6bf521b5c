package main

import (
	"context"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/scheme"
	clienttesting "k8s.io/client-go/testing"
)

const stepsOfHistory = 20

// historyStep is something that a user does, and the objects at rest after it.
type historyStep struct {
	// Verb is "create", "patch" (strategic), "delete", "restore", or "refuse", which names the image to refuse.
	Verb   string          `json:"verb"`
	Kind   string          `json:"kind,omitempty"`
	Name   string          `json:"name,omitempty"`
	Body   json.RawMessage `json:"body,omitempty"`
	Failed bool            `json:"failed,omitempty"` // the server has answered with an error

	Objects []recordedObject `json:"objects"` // within a kind the oldest first
}

// recordedObject has those fields of any kind that are compared.
type recordedObject struct {
	Kind     string `json:"kind"`
	Metadata struct {
		Name              string                  `json:"name"`
		UID               string                  `json:"uid"`
		Labels            map[string]string       `json:"labels,omitempty"`
		OwnerReferences   []metav1.OwnerReference `json:"ownerReferences,omitempty"`
		Finalizers        []string                `json:"finalizers,omitempty"`
		DeletionTimestamp string                  `json:"deletionTimestamp,omitempty"`
	} `json:"metadata"`
	Spec struct {
		recordedPodSpec
		Replicas    *int `json:"replicas,omitempty"`
		Parallelism *int `json:"parallelism,omitempty"`
		Template    struct {
			Spec recordedPodSpec `json:"spec"`
		} `json:"template,omitzero"`
	} `json:"spec,omitzero"`
	Status object `json:"status,omitempty"`
}

type recordedPodSpec struct {
	Containers []struct {
		Image string `json:"image"`
	} `json:"containers,omitempty"`
}

// history is what happens to one set, and to the objects around it, under Kubernetes' controllers.
type history struct {
	*draw
	ctx  context.Context
	api  *admittingServer
	step *historyStep

	kind       string
	options    object // the fields of the set's spec that never change
	version    int    // of the set's template, from 1 to 3
	replicas   int
	hasQuotas  bool // then there are no further ReplicaSets, since chance would decide which set gets the room
	hasRefusal bool
	names      int // given so far
}

func playHistory(seed uint64) (steps []*historyStep) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	kinds := append([]string{"Deployment", "Deployment", "StatefulSet"}, setKinds...)
	h := &history{
		draw:     &draw{Rand: rand.New(rand.NewPCG(seed, 5))},
		ctx:      ctx,
		api:      newAdmittingServer(),
		kind:     kinds[seed%uint64(len(kinds))],
		version:  1,
		replicas: 2,
	}

	h.options = h.drawOptions()
	h.hasQuotas, h.hasRefusal = h.chance(45), h.chance(45)
	h.api.startControllers(ctx)

	for len(steps) < stepsOfHistory {
		// No step and no observation is near the start of a minute, when a CronJob acts.
		time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(75 * time.Second)))

		for h.step = nil; h.step == nil; {
			h.actAtRandom()
		}

		h.api.comeToRest(ctx)
		h.step.Objects = h.recordObjects()
		steps = append(steps, h.step)
	}

	return steps
}

// send makes a request, and notes it as the step.
func (h *history) send(verb, kind, name string, body object) {
	data := mustGet(json.Marshal(body))
	resource := resourceOfKind(kind)

	var action clienttesting.Action
	switch verb {
	case "create":
		o, _, err := scheme.Codecs.UniversalDeserializer().Decode(data, nil, nil)
		must(err)
		action = clienttesting.NewCreateAction(resource, metav1.NamespaceDefault, o)
	case "patch":
		action = clienttesting.NewPatchAction(resource, metav1.NamespaceDefault, name, types.StrategicMergePatchType,
			data)
	case "delete":
		var options metav1.DeleteOptions
		must(json.Unmarshal(data, &options))
		action = clienttesting.NewDeleteActionWithOptions(resource, metav1.NamespaceDefault, name, options)
	}

	_, err := h.api.request(action)
	h.step = &historyStep{Verb: verb, Kind: kind, Name: name, Body: data, Failed: err != nil}
}

func (h *history) recordObjects() []recordedObject {
	all := []recordedObject{}
	note := func(kind string, o runtime.Object) {
		var recorded recordedObject
		must(json.Unmarshal(mustGet(json.Marshal(o)), &recorded))
		recorded.Kind = kind
		all = append(all, recorded)
	}

	for _, kind := range slices.Sorted(maps.Keys(historyKinds)) {
		if kind == "ControllerRevision" || kind == "ResourceQuota" {
			continue
		}
		for _, o := range h.api.listKind(kind) {
			note(kind, o)
		}
	}

	for _, q := range h.api.countQuotas() {
		note("ResourceQuota", &q)
	}
	return all
}

// restoredKinds are in the order of a restore.
var restoredKinds = []string{
	"PersistentVolumeClaim", "Pod", "ReplicaSet", "ControllerRevision", "DaemonSet", "Deployment",
	"ReplicationController", "StatefulSet",
}

// restoreBackup deletes all objects of restoredKinds, and creates them again without owners and status, as Velero does.
func (h *history) restoreBackup() {
	backup := map[string][]runtime.Object{}
	for _, kind := range restoredKinds {
		backup[kind] = h.api.listKind(kind)
	}

	for _, kind := range slices.Backward(restoredKinds) {
		for _, o := range h.api.listKind(kind) {
			h.send("delete", kind, o.(metav1.Object).GetName(), object{"propagationPolicy": "Background"})
		}
		time.Sleep(time.Second)
	}
	h.api.comeToRest(h.ctx)

	for _, kind := range restoredKinds {
		for _, o := range backup[kind] {
			if p, ok := o.(*v1.Pod); ok {
				p.Spec.NodeName = ""
			}

			m := o.(metav1.Object)
			manifest := mustGet(runtime.DefaultUnstructuredConverter.ToUnstructured(o))
			manifest["apiVersion"], manifest["kind"] = historyKinds[kind], kind
			manifest["metadata"] = object{
				"name": m.GetName(), "labels": m.GetLabels(), "annotations": m.GetAnnotations(),
			}
			delete(manifest, "status")

			h.send("create", kind, m.GetName(), manifest)
			time.Sleep(2 * time.Second)
		}
	}

	h.step = &historyStep{Verb: "restore"}
	time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(75 * time.Second)))
}
