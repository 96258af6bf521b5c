package scenarios

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const labelOrdinalName = "statefulset.kubernetes.io/pod-name"

// comparedObject has those fields of any kind that TestAsKube compares.
type comparedObject struct {
	Kind     string
	Metadata struct {
		Name, UID, DeletionTimestamp string
		Labels                       map[string]string
		OwnerReferences              []metav1.OwnerReference
		Finalizers                   []string
	}
	Spec struct {
		Containers  []struct{ Image string }
		Replicas    *int
		Parallelism *int
		Template    struct {
			Spec struct{ Containers []struct{ Image string } }
		}
	}
	Status map[string]any

	born        int    // the step after which the object was first seen
	description string // the same for two objects that only chance tells apart
}

// comparedCounts has the fields of each kind's status that are compared.
var comparedCounts = map[string][]string{
	"Deployment":            {"replicas", "readyReplicas", "updatedReplicas"},
	"ReplicaSet":            {"replicas", "readyReplicas"},
	"ReplicationController": {"replicas", "readyReplicas"},
	"StatefulSet":           {"replicas", "readyReplicas", "updatedReplicas"},
	"DaemonSet":             {"desiredNumberScheduled", "currentNumberScheduled", "numberReady", "updatedNumberScheduled"},
	"Job":                   {"active", "ready", "succeeded", "failed"},
	"ResourceQuota":         {"hard", "used"},
	"Pod":                   {"phase"},
}

// objectHistory follows the objects of one cluster.
type objectHistory struct {
	born    map[string]int // by UID
	objects []*comparedObject
}

func newObjectHistory() *objectHistory { return &objectHistory{born: map[string]int{}} }

func (h *objectHistory) observe(step int, objects []*comparedObject) {
	h.objects = objects
	for _, o := range objects {
		if _, isKnown := h.born[o.Metadata.UID]; !isKnown {
			h.born[o.Metadata.UID] = step
		}

		o.born = h.born[o.Metadata.UID]
		o.description = o.describeAmong(objects)
	}
}

func (h *objectHistory) describe() (all []string) {
	for _, o := range h.objects {
		all = append(all, o.description)
	}
	slices.Sort(all)
	return all
}

// identify leaves out a name that a controller has chosen freely. A ReplicaSet has no age, since a ReplicaSet that a
// Deployment leaves gets a new UID here.
func (o *comparedObject) identify() string {
	labels := o.Metadata.Labels
	name := cmp.Or(labels["given"], labels[labelOrdinalName], "*")
	if o.Kind == "PersistentVolumeClaim" {
		name = o.Metadata.Name
	}

	words := []string{o.Kind, name}
	for _, c := range slices.Concat(o.Spec.Containers, o.Spec.Template.Spec.Containers) {
		words = append(words, c.Image)
	}

	return strings.Join(words, " ")
}

func (o *comparedObject) describeAmong(all []*comparedObject) string {
	words := []string{o.identify()}
	if o.Kind != "ReplicaSet" {
		words = append(words, fmt.Sprint("of step ", o.born))
	}
	if o.Kind == "Pod" {
		words = append(words, "app="+o.Metadata.Labels["app"])
	}
	if o.Kind == "Pod" && o.Metadata.Labels["pod-template-hash"] != "" {
		words = append(words, "has a hash")
	}
	if o.Spec.Replicas != nil {
		words = append(words, fmt.Sprint("wants ", *o.Spec.Replicas))
	}

	return strings.Join(slices.Concat(words, o.describeStatus(), o.describeOwners(all), o.describeDeletion()), ", ")
}

func (o *comparedObject) describeStatus() (words []string) {
	for _, field := range comparedCounts[o.Kind] {
		if value := o.Status[field]; value != nil && fmt.Sprint(value) != "0" {
			words = append(words, fmt.Sprint(field, " ", value))
		}
	}

	if jobs, ok := o.Status["active"].([]any); ok {
		words = append(words, fmt.Sprint("active ", len(jobs)))
	}
	if o.failsToCreate() {
		words = append(words, "ReplicaFailure")
	}

	return words
}

// lacksPods reports whether the object is a ReplicaSet or Job that cannot create all its pods.
func (o *comparedObject) lacksPods() bool {
	active, _ := o.Status["active"].(float64)
	return o.Kind == "ReplicaSet" && o.failsToCreate() || o.Spec.Parallelism != nil && int(active) < *o.Spec.Parallelism
}

func (o *comparedObject) failsToCreate() bool {
	conditions, _ := o.Status["conditions"].([]any)
	return slices.ContainsFunc(conditions, func(c any) bool { return c.(map[string]any)["type"] == "ReplicaFailure" })
}

func (o *comparedObject) describeOwners(all []*comparedObject) (words []string) {
	for _, ref := range o.Metadata.OwnerReferences {
		relation, owner := "owned by ", "a "+ref.Kind+" that is gone"
		if ref.Controller != nil && *ref.Controller {
			relation = "controlled by "
		}
		if found := findByUID(all, string(ref.UID)); found != nil {
			owner = found.identify()
		}

		words = append(words, relation+owner)
	}

	slices.Sort(words)
	return words
}

// describeDeletion leaves out the finalizers by which Kubernetes counts a Job's pods and protects a claim.
func (o *comparedObject) describeDeletion() (words []string) {
	for _, finalizer := range o.Metadata.Finalizers {
		if finalizer != "batch.kubernetes.io/job-tracking" && finalizer != "kubernetes.io/pvc-protection" {
			words = append(words, finalizer)
		}
	}

	slices.Sort(words)
	if o.Metadata.DeletionTimestamp != "" {
		words = append(words, "deleted")
	}
	return words
}

func findByUID(all []*comparedObject, uid string) *comparedObject {
	for _, o := range all {
		if o.Metadata.UID == uid {
			return o
		}
	}
	return nil
}

func findByName(all []*comparedObject, kind, name string) *comparedObject {
	for _, o := range all {
		if o.Kind == kind && o.Metadata.Name == name {
			return o
		}
	}
	return nil
}

// pairObjects pairs the objects of two clusters that agree. Objects with one description are paired in their order.
func pairObjects(theirs, ours []*comparedObject) iter.Seq2[*comparedObject, *comparedObject] {
	return func(yield func(theirs, ours *comparedObject) bool) {
		left := slices.Clone(ours)
		for _, o := range theirs {
			i := slices.IndexFunc(left, func(other *comparedObject) bool { return other.description == o.description })
			if !yield(o, left[i]) {
				return
			}
			left = slices.Delete(left, i, i+1)
		}
	}
}

func diffDescriptions(theirs, ours []string) string {
	var lines []string
	ours = slices.Clone(ours)
	for _, description := range theirs {
		if i := slices.Index(ours, description); i >= 0 {
			ours = slices.Delete(ours, i, i+1)
			lines = append(lines, "both:       "+description)
		} else {
			lines = append(lines, "Kubernetes: "+description)
		}
	}

	for _, description := range ours {
		lines = append(lines, "here:       "+description)
	}
	return strings.Join(lines, "\n")
}

func (o *comparedObject) hasOrdinal() bool { return o.Metadata.Labels[labelOrdinalName] != "" }

// identifyController returns "" for an object without a controller.
func (o *comparedObject) identifyController(all []*comparedObject) string {
	for _, ref := range o.Metadata.OwnerReferences {
		if owner := findByUID(all, string(ref.UID)); owner != nil && ref.Controller != nil && *ref.Controller {
			return owner.identify()
		}
	}
	return ""
}
