package podview

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// A pod that awaits admission is no object yet. Its draft is what Kubernetes' controller would post.

// Draft is a pod that awaits admission.
type Draft struct {
	Row    raftstore.KV
	Pod    *workload.Pod
	Object *kube.Object
	// Original is for kube.Change's Draft.
	Original *kube.Object
}

// Drafter makes drafts. It decodes a spec only once for consecutive pods that have that spec. It is not safe for
// concurrent use.
type Drafter struct {
	view    *view
	last    shownSpec
	decoded *kube.Object // of last
}

// NewDrafter returns a Drafter that has decoded nothing yet.
func (p *Pods) NewDrafter() *Drafter { return &Drafter{view: p.view} }

// Draft returns nil unless the pod awaits admission.
func (d *Drafter) Draft(r kube.Reader, name kube.Name) *Draft {
	s := d.view.readRow(r, name)
	if s == nil || !s.AwaitsAdmission() {
		return nil
	}

	if spec := d.view.draftSpec(s); spec.Node != d.last.Node || !bytes.Equal(spec.JSON, d.last.JSON) {
		d.last, d.decoded = spec, spec.newObject()
	}

	ofSet := s.metaOfSet()
	if number := s.template.number; s.Origin.Kind == workload.DaemonSet && number > 0 {
		// Only a draft gets it: a rollback gives the template another number, and its pods keep theirs.
		ofSet.Labels = union(ofSet.Labels, map[string]string{"pod-template-generation": strconv.Itoa(number)})
	}

	o := d.decoded.DeepCopy()
	o.SetNamespace(name.Namespace)
	o.SetName(name.Name)
	o.SetGenerateName(ofSet.GenerateName)
	o.SetLabels(union(ofSet.Labels, s.Labels))
	o.SetAnnotations(union(ofSet.Annotations, s.Annotations))
	o.SetOwnerReferences(ofSet.OwnerReferences)
	o.SetFinalizers(s.template.finalizers)

	leavePriorityToAdmission(kube.Field[map[string]any](o, "spec"))

	original := &kube.Object{Object: kube.Without(d.decoded)}
	original.SetAnnotations(s.Annotations)
	original.SetFinalizers(s.template.finalizers)
	return &Draft{s.row, s.Pod, o, original}
}

// leavePriorityToAdmission removes the defaults that the view adds, and what a class said when the set was written.
func leavePriorityToAdmission(spec map[string]any) {
	hasClass := spec["priorityClassName"] != nil
	if hasClass || spec["priority"] == int64(0) {
		delete(spec, "priority")
	}
	if hasClass || spec["preemptionPolicy"] == string(corev1.PreemptLowerPriority) {
		delete(spec, "preemptionPolicy")
	}
}

// newObject returns a pod that has only the spec.
func (s shownSpec) newObject() *kube.Object {
	spec, _ := kube.Decode(s.JSON) // it was encoded
	if s.Node != "" {
		spec.Object["nodeName"] = s.Node
	}
	return &kube.Object{Object: map[string]any{"apiVersion": "v1", "kind": "Pod", "spec": spec.Object}}
}

// draftSpec adds what Kubernetes' controllers write into a pod, and what a row implies.
func (v *view) draftSpec(s *stored) shownSpec {
	switch t := s.template; {
	case t.isGone:
		alone := s.Pod.WithoutSet()
		alone.Gates = slices.DeleteFunc(slices.Clone(s.Gates), func(g string) bool {
			return g == workload.GateAdmission
		})
		return showSpec(v.completeSpec(nil, &alone))
	case s.Origin.Kind == workload.DaemonSet:
		return showSpec(pinToNode(t.spec, s.Origin.Node))
	case s.Origin.Kind == workload.Job && hasIndex(s.Pod):
		return showSpec(withCompletionIndex(t.indexedSpec(s.Pod), s.Origin.Index))
	default:
		return t.specOf(s.Pod)
	}
}

func pinToNode(template corev1.PodSpec, node string) corev1.PodSpec {
	spec := *template.DeepCopy()
	spec.Affinity = cmp.Or(spec.Affinity, &corev1.Affinity{})
	spec.Affinity.NodeAffinity = cmp.Or(spec.Affinity.NodeAffinity, &corev1.NodeAffinity{})

	// The DaemonSet has chosen the node by the template's own terms.
	pin := corev1.NodeSelectorRequirement{
		Key:      metav1.ObjectNameField,
		Operator: corev1.NodeSelectorOpIn,
		Values:   []string{node},
	}
	spec.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution = &corev1.NodeSelector{
		NodeSelectorTerms: []corev1.NodeSelectorTerm{{MatchFields: []corev1.NodeSelectorRequirement{pin}}},
	}

	var usual []corev1.Toleration
	for _, t := range scheduler.DaemonSetPod(scheduler.Pod{}, node).Tolerations {
		usual = append(usual, corev1.Toleration{
			Key:      t.Key,
			Operator: corev1.TolerationOpExists,
			Effect:   corev1.TaintEffect(t.Effect),
		})
	}

	spec.Tolerations = append(spec.Tolerations, missingFrom(spec.Tolerations, usual)...)
	return spec
}

func withCompletionIndex(spec corev1.PodSpec, index int) corev1.PodSpec {
	variable := corev1.EnvVar{Name: "JOB_COMPLETION_INDEX", Value: strconv.Itoa(index)}
	isVariable := func(v corev1.EnvVar) bool { return v.Name == variable.Name }

	spec.InitContainers = slices.Clone(spec.InitContainers)
	spec.Containers = slices.Clone(spec.Containers)
	for _, list := range [][]corev1.Container{spec.InitContainers, spec.Containers} {
		for i := range list {
			if c := &list[i]; !slices.ContainsFunc(c.Env, isVariable) {
				c.Env = append(slices.Clip(c.Env), variable)
			}
		}
	}

	return spec
}

// admitted is what admission has made of a pod.
type admitted struct {
	pod   workload.Pod
	shown shownSpec
	err   error
}

// admissionStep names the conversion of the pods of one template.
type admissionStep struct{ owner, hash string }

// admitPod writes into the row of a waiting pod what admission has changed, and lifts the gate.
func (v *view) admitPod(tx *raftstore.Tx, c *kube.Change) error {
	s := v.readRow(kube.TxReader{Tx: tx}, c.Name)
	if s == nil || s.row.Mod != c.Planned {
		return fmt.Errorf("pod %s has changed during its admission: %w", c.Name, raftstore.ErrConflict)
	}

	step := admissionStep{s.Owner, s.Origin.Template}
	like := kube.Remember(c, step, func() admitted { return v.mergeAdmitted(s, c.New) })
	if like.err != nil {
		return like.err
	}

	meta := c.NewMeta()
	meta.OwnerReferences = s.withoutSet(meta.OwnerReferences)

	p := like.pod
	p.Name, p.Origin = s.Name, s.Origin
	p.Gates = slices.DeleteFunc(slices.Clone(p.Gates), func(gate string) bool { return gate == workload.GateAdmission })
	p.SurvivesSet = p.SurvivesSet || len(meta.OwnerReferences) > 0
	admitClaims(&p)
	if err := v.pods.AdmitTx(tx, table.Row[workload.Pod]{Key: s.Key(), Value: p, Revision: c.Planned}); err != nil {
		return err
	}
	if err := v.readClaimsTx(tx, &p); err != nil {
		return err
	}

	if len(meta.Finalizers) > 0 {
		if err := v.pods.HoldTx(tx, s.Key(), true); err != nil {
			return err
		}
	}

	putSide(tx, *meta, written{Spec: like.shown, SpecOf: hashSpec(p), HasAllLabels: true})
	return nil
}

// mergeAdmitted applies only the difference that admission has made, since the row may have more than a spec can say.
func (v *view) mergeAdmitted(s *stored, o *kube.Object) admitted {
	before := v.draftSpec(s).newObject()
	before.SetLabels(s.Labels)
	before.SetAnnotations(s.Annotations)

	after := &kube.Object{Object: kube.Without(o, "metadata", "status")}
	after.SetLabels(o.GetLabels())
	after.SetAnnotations(o.GetAnnotations())

	var manifests [2]json.RawMessage
	for i, side := range []*kube.Object{before, after} {
		side.SetNamespace(s.Namespace)
		side.SetName(s.Name)
		manifests[i] = kube.Encode(side.Object)
	}

	p, err := workload.ChangePodByManifest(*s.Pod, manifests[0], manifests[1])
	if err != nil { // either side may need stand-ins
		p, err = workload.ChangePodByManifest(*s.Pod,
			kube.AskForStandIns(manifests[0]), kube.AskForStandIns(manifests[1]))
	}

	return admitted{p, showSpec(kube.As[corev1.Pod](after).Spec), err}
}

// State is what a quota needs of a pod.
type State struct {
	// Version changes when the spec may have changed, as far as resources go.
	Version  raftstore.Revision
	Finished bool
	// Spec returns the encoded spec. It must be called while the Reader is valid.
	Spec func() []byte
}

// State reports whether the pod is an object. State costs a small part of reading the object.
func (p *Pods) State(r kube.Reader, name kube.Name) (_ State, exists bool) {
	row, found := r.Get(keys.Pods + name.String())
	if !found {
		return State{}, false
	}

	pod, err := p.view.decode(row.Value)
	if err != nil || pod.AwaitsAdmission() {
		return State{}, false
	}

	// Apart from a resize, only Go changes the resources of a pod, and only of a pod without a set. An update can add
	// a deadline, which moves the pod to another scope.
	version := row.Create
	if pod.Origin.Kind == "" && !pod.DeleteOnEviction || pod.Status.Resize != nil || pod.Deadline > 0 {
		version = row.Mod
	}

	spec := func() []byte {
		s := p.view.readStored(r, name)
		if s == nil { // the Reader has failed, and its result is discarded
			return nil
		}

		shown, _ := p.view.readSpec(r, s)
		if s.Status.Resize != nil {
			return p.view.encodeHeldSpec(s, shown)
		}

		return shown.JSON
	}
	return State{version, pod.Finished(), spec}, true
}
