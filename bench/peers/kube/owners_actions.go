package main

import (
	"fmt"
	"maps"
	"slices"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

const (
	otherOwner    = "other" // the name of a ConfigMap
	holdFinalizer = "example.com/hold"
	labelGiven    = "given" // has the name of each object that a step has named
	labelBareSet  = "set"   // tells the pods of a further ReplicaSet from the pods of the history's set
)

// actAtRandom makes a step, unless the action that it has drawn is not possible.
func (h *history) actAtRandom() {
	if h.findObject(h.kind, workloadName) == nil && h.chance(50) {
		h.createSet()
		return
	}

	actions := []func(){
		h.scaleSet, h.scaleSet, h.changeTemplate, h.changeTemplate, h.deleteSet, h.deleteSet,
		h.createBarePod, h.createBarePod, h.changeBareSet, h.changeOtherOwner, h.restoreIfPossible,
		h.relabelPod, h.relabelPod, h.relabelPod, h.disownPod, h.sharePod, h.toggleFinalizer, h.deletePod,
	}
	if h.kind == "Deployment" {
		actions = append(actions, h.removeTemplateHash)
	}
	if h.hasQuotas {
		actions = append(actions, h.changeQuota, h.changeQuota, h.changeQuota, h.changeQuota)
	}
	if h.hasRefusal {
		actions = append(actions, h.toggleRefusal, h.toggleRefusal)
	}

	one(h.draw, actions...)()
}

// findObject returns nil if the object does not exist.
func (h *history) findObject(kind, name string) metav1.Object {
	o, err := h.api.Get(resourceOfKind(kind), metav1.NamespaceDefault, name)
	if err != nil {
		return nil
	}
	return o.(metav1.Object)
}

func (h *history) hasLiveSet() bool {
	set := h.findObject(h.kind, workloadName)
	return set != nil && set.GetDeletionTimestamp() == nil
}

func (h *history) runsJobs() bool { return h.kind == "Job" || h.kind == "CronJob" }

func (h *history) createObject(kind, name string, metadata, spec object) {
	labels := object{labelGiven: name}
	if more, ok := metadata["labels"].(object); ok {
		maps.Copy(labels, more)
	}

	metadata["name"], metadata["labels"] = name, labels
	manifest := object{"apiVersion": historyKinds[kind], "kind": kind, "metadata": metadata}
	if spec != nil {
		manifest["spec"] = spec
	}

	h.send("create", kind, name, manifest)
}

func (h *history) deleteObject(kind, name string) {
	policy := one(h.draw, "Orphan", "Orphan", "Foreground", "Background")
	h.send("delete", kind, name, object{"propagationPolicy": policy})
}

// podSpecOf returns a version of a pod. Each version takes another share of a quota.
func podSpecOf(version int) object {
	return object{"containers": []object{{
		"name":      "c",
		"image":     fmt.Sprint("v", version),
		"resources": object{"requests": object{"cpu": fmt.Sprint(10*version, "m")}},
	}}}
}

func (h *history) drawOptions() object {
	selector := object{"matchLabels": object{"app": workloadName}}
	options := object{"selector": selector}

	switch h.kind {
	case "Deployment":
		options["strategy"] = one(h.draw, object{}, object{}, object{"type": "Recreate"},
			object{"rollingUpdate": object{"maxSurge": 0, "maxUnavailable": 1}})
	case "ReplicationController":
		options["selector"] = selector["matchLabels"]
	case "DaemonSet":
		options["updateStrategy"] = object{"type": one(h.draw, "RollingUpdate", "RollingUpdate", "OnDelete")}
	case "StatefulSet":
		options["serviceName"] = workloadName
		options["podManagementPolicy"] = one(h.draw, "OrderedReady", "Parallel")
		if h.chance(60) {
			h.addClaimTemplate(options)
		}
	case "Job", "CronJob":
		options["manualSelector"] = true
		if h.kind == "CronJob" || h.chance(50) {
			options = object{}
		}
	}

	return options
}

func (h *history) addClaimTemplate(options object) {
	options["volumeClaimTemplates"] = []object{{
		"metadata": object{"name": "data"},
		"spec": object{
			"accessModes": []string{"ReadWriteOnce"},
			"resources":   object{"requests": object{"storage": "1Mi"}},
		},
	}}

	options["persistentVolumeClaimRetentionPolicy"] = object{
		"whenDeleted": one(h.draw, "Retain", "Delete"),
		"whenScaled":  one(h.draw, "Retain", "Delete"),
	}
}

// describeSet returns the spec of the set.
func (h *history) describeSet() object {
	spec, pod := maps.Clone(h.options), podSpecOf(h.version)
	spec["template"] = object{"metadata": object{"labels": object{"app": workloadName}}, "spec": pod}

	switch {
	case h.runsJobs():
		pod["restartPolicy"] = "Never"
		spec["parallelism"], spec["completions"] = h.replicas, 5
	case h.kind != "DaemonSet":
		spec["replicas"] = h.replicas
	}

	if h.kind == "CronJob" { // its Jobs never finish
		return object{"schedule": "* * * * *", "concurrencyPolicy": "Forbid", "jobTemplate": object{"spec": spec}}
	}
	return spec
}

func (h *history) createSet() {
	if h.chance(30) {
		h.version = 1 + h.IntN(3)
	}
	if h.chance(30) {
		h.replicas = 1 + h.IntN(3)
	}

	h.createObject(h.kind, workloadName, object{}, h.describeSet())
}

func (h *history) scaleSet() {
	if !h.hasLiveSet() || h.kind == "DaemonSet" || h.kind == "CronJob" {
		return
	}

	h.replicas = (h.replicas + 1 + h.IntN(4)) % 5
	field := "replicas"
	if h.kind == "Job" {
		field = "parallelism"
	}

	h.send("patch", h.kind, workloadName, object{"spec": object{field: h.replicas}})
}

func (h *history) changeTemplate() {
	if !h.hasLiveSet() || h.kind == "Job" {
		return
	}

	h.version = 1 + (h.version+h.IntN(2))%3
	spec := object{"template": object{"spec": podSpecOf(h.version)}}
	if h.kind == "CronJob" {
		spec = object{"jobTemplate": object{"spec": spec}}
	}

	h.send("patch", h.kind, workloadName, object{"spec": spec})
}

func (h *history) deleteSet() {
	if h.hasLiveSet() {
		h.deleteObject(h.kind, workloadName)
	}
}

// referToOtherOwner returns no reference while that owner is missing, or is being deleted.
func (h *history) referToOtherOwner(isController bool) []metav1.OwnerReference {
	owner := h.findObject("ConfigMap", otherOwner)
	if owner == nil || owner.GetDeletionTimestamp() != nil {
		return nil
	}

	return []metav1.OwnerReference{
		{APIVersion: "v1", Kind: "ConfigMap", Name: otherOwner, UID: owner.GetUID(), Controller: &isController},
	}
}

func (h *history) changeOtherOwner() {
	if h.findObject("ConfigMap", otherOwner) == nil {
		h.createObject("ConfigMap", otherOwner, object{}, nil)
	} else if h.chance(60) {
		h.deleteObject("ConfigMap", otherOwner)
	}
}

// describeBareObject returns a new name, and metadata that the set may select.
func (h *history) describeBareObject() (name string, metadata object) {
	metadata = object{"labels": object{"app": one(h.draw, workloadName, workloadName, workloadName, "debug")}}
	if owners := h.referToOtherOwner(h.chance(70)); owners != nil && h.chance(60) {
		metadata["ownerReferences"] = owners
	}

	h.names++
	return fmt.Sprint("bare", h.names), metadata
}

func (h *history) createBarePod() {
	name, metadata := h.describeBareObject()
	spec := podSpecOf(1 + h.IntN(3))

	// A StatefulSet would try to add its claims to the pod, which kube-apiserver refuses.
	if h.kind == "StatefulSet" && h.options["volumeClaimTemplates"] == nil && h.chance(80) {
		name = fmt.Sprint(workloadName, "-", h.IntN(4))
	}
	if h.kind == "DaemonSet" {
		spec["nodeName"] = onlyNode
	}
	if h.runsJobs() {
		spec["restartPolicy"] = "Never"
	}

	h.createObject("Pod", name, metadata, spec)
}

// changeBareSet creates or deletes a further ReplicaSet, whose pods the history's set selects too.
func (h *history) changeBareSet() {
	if h.hasQuotas || h.kind != "Deployment" && h.kind != "ReplicaSet" && h.kind != "ReplicationController" {
		return
	}

	for _, o := range h.api.listKind("ReplicaSet") {
		if name := o.(metav1.Object).GetLabels()[labelGiven]; name != "" && name != workloadName && h.chance(50) {
			h.deleteObject("ReplicaSet", name)
			return
		}
	}

	name, metadata := h.describeBareObject()
	labels := object{"app": workloadName, labelBareSet: name}
	h.createObject("ReplicaSet", name, metadata, object{
		"replicas": 1 + h.IntN(2),
		"selector": object{"matchLabels": labels},
		"template": object{"metadata": object{"labels": labels}, "spec": podSpecOf(1 + h.IntN(3))},
	})
}

// pickPod returns a pod that is not being deleted, or nil. It leaves out the pods that two sets could adopt.
func (h *history) pickPod() *v1.Pod {
	pods := slices.DeleteFunc(h.api.listKind("Pod"), func(o runtime.Object) bool {
		p := o.(*v1.Pod)
		return p.DeletionTimestamp != nil || h.kind != "Deployment" && p.Labels[labelBareSet] != ""
	})

	if len(pods) == 0 {
		return nil
	}
	return one(h.draw, pods...).(*v1.Pod)
}

func (h *history) patchPod(p *v1.Pod, metadata object) {
	h.send("patch", "Pod", p.Name, object{"metadata": metadata})
}

// relabelPod takes a pod out of the set's selector, or brings a pod into it.
func (h *history) relabelPod() {
	p := h.pickPod()
	if p == nil {
		return
	}

	label, value := "app", workloadName
	if jobs := h.api.listKind("Job"); len(jobs) > 0 && h.options["selector"] == nil {
		label, value = batch.ControllerUidLabel, string(jobs[len(jobs)-1].(*batch.Job).UID)
	}
	if p.Labels[label] == value {
		value = "debug"
	}

	h.patchPod(p, object{"labels": object{label: value}})
}

func (h *history) removeTemplateHash() {
	if p := h.pickPod(); p != nil && p.Labels[apps.DefaultDeploymentUniqueLabelKey] != "" {
		h.patchPod(p, object{"labels": object{apps.DefaultDeploymentUniqueLabelKey: nil}})
	}
}

func (h *history) disownPod() {
	if p := h.pickPod(); p != nil && len(p.OwnerReferences) > 0 {
		h.patchPod(p, object{"ownerReferences": nil})
	}
}

func (h *history) sharePod() {
	p, owners := h.pickPod(), h.referToOtherOwner(false)
	if owners == nil {
		h.changeOtherOwner()
	} else if p != nil {
		h.patchPod(p, object{"ownerReferences": owners})
	}
}

func (h *history) toggleFinalizer() {
	for _, o := range h.api.listKind("Pod") {
		if p := o.(*v1.Pod); slices.Contains(p.Finalizers, holdFinalizer) && h.chance(70) {
			h.patchPod(p, object{"$deleteFromPrimitiveList/finalizers": []string{holdFinalizer}})
			return
		}
	}

	if p := h.pickPod(); p != nil {
		h.patchPod(p, object{"finalizers": []string{holdFinalizer}})
	}
}

// deletePod spares the pods of Jobs, because only Kubernetes counts a deleted pod as failed.
func (h *history) deletePod() {
	if p := h.pickPod(); p != nil && (!h.runsJobs() || metav1.GetControllerOf(p) == nil) {
		h.send("delete", "Pod", p.Name, object{})
	}
}

func (h *history) changeQuota() {
	hard := one(h.draw, object{"pods": h.IntN(6)}, object{"requests.cpu": fmt.Sprint(10*h.IntN(10), "m")})
	if h.options["volumeClaimTemplates"] != nil && h.chance(50) {
		hard = object{"persistentvolumeclaims": h.IntN(4)}
	}

	switch {
	case h.findObject("ResourceQuota", "q") == nil:
		h.createObject("ResourceQuota", "q", object{}, object{"hard": hard})
	case h.chance(30):
		h.send("delete", "ResourceQuota", "q", object{})
	default:
		h.send("patch", "ResourceQuota", "q", object{"spec": object{"hard": hard}})
	}
}

func (h *history) toggleRefusal() {
	image := ""
	if h.api.refusedImage == "" {
		image = fmt.Sprint("v", one(h.draw, h.version, 1+h.IntN(3)))
	}

	h.api.refusedImage = image
	h.step = &historyStep{Verb: "refuse", Name: image}
}

// restoreIfPossible needs a cluster that can be emptied, and that takes all objects back. Tools rewrite the selector
// of a Job that they restore, so Jobs are left out.
func (h *history) restoreIfPossible() {
	hasFinalizer := slices.ContainsFunc(h.api.listKind("Pod"), func(o runtime.Object) bool {
		return len(o.(*v1.Pod).Finalizers) > 0
	})

	if !hasFinalizer && !h.runsJobs() && h.api.refusedImage == "" && h.findObject("ResourceQuota", "q") == nil {
		h.restoreBackup()
	}
}
