package main

import (
	"cmp"
	"errors"
	"slices"
	"strconv"

	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/validation"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/apiserver/pkg/admission/plugin/resourcequota"
	quota "k8s.io/apiserver/pkg/quota/v1"
	clienttesting "k8s.io/client-go/testing"
	coredefaults "k8s.io/kubernetes/pkg/apis/core/v1"
	evaluators "k8s.io/kubernetes/pkg/quota/v1/evaluator/core"
	"k8s.io/utils/clock"
)

// historyKinds has the group and version of each kind that occurs in a history.
var historyKinds = map[string]string{
	"ConfigMap":             "v1",
	"ControllerRevision":    "apps/v1",
	"CronJob":               "batch/v1",
	"DaemonSet":             "apps/v1",
	"Deployment":            "apps/v1",
	"Job":                   "batch/v1",
	"PersistentVolumeClaim": "v1",
	"Pod":                   "v1",
	"ReplicaSet":            "apps/v1",
	"ReplicationController": "v1",
	"ResourceQuota":         "v1",
	"StatefulSet":           "apps/v1",
}

func versionedKind(kind string) schema.GroupVersionKind {
	return schema.FromAPIVersionAndKind(historyKinds[kind], kind)
}

func resourceOfKind(kind string) schema.GroupVersionResource {
	resource, _ := meta.UnsafeGuessKindToResource(versionedKind(kind))
	return resource
}

const claimProtection = "kubernetes.io/pvc-protection"

// admittingServer is a stand-in for kube-apiserver. It adds to apiServer the propagation policies, finalizers on all
// kinds, and admission. Kubernetes' own code decides on quotas, but the usage is counted anew for each request, in
// place of the quota controller.
type admittingServer struct {
	*apiServer
	evaluators   map[string]quota.Evaluator // by kind
	refusedImage string
}

func newAdmittingServer() *admittingServer {
	s := &admittingServer{
		apiServer: newAPIServer(),
		evaluators: map[string]quota.Evaluator{
			"Pod":                   evaluators.NewPodEvaluator(nil, clock.RealClock{}),
			"PersistentVolumeClaim": evaluators.NewPersistentVolumeClaimEvaluator(nil),
		},
	}

	s.makeUID = descendingUID
	must(coredefaults.RegisterDefaults(s.defaults))
	s.serveFrom(s)
	return s
}

// descendingUID takes the chance out of a ReplicaSet's choice. Of two pods of about the same age, the ReplicaSet
// deletes the pod with the lower UID, which is thus the younger pod.
func descendingUID(serial int) types.UID { return types.UID("uid-" + strconv.Itoa(9_999_999-serial)) }

// listKind returns the objects of a kind, the oldest first.
func (s *admittingServer) listKind(kind string) []runtime.Object {
	all := mustGet(meta.ExtractList(mustGet(s.List(resourceOfKind(kind), versionedKind(kind), ""))))
	slices.SortFunc(all, func(a, b runtime.Object) int {
		return cmp.Compare(b.(metav1.Object).GetUID(), a.(metav1.Object).GetUID())
	})
	return all
}

func (s *admittingServer) Create(
	r schema.GroupVersionResource, o runtime.Object, ns string, _ ...metav1.CreateOptions,
) error {
	var err error
	switch o := o.(type) {
	case *v1.Pod:
		if o.Spec.Containers[0].Image == s.refusedImage {
			return apierrors.NewForbidden(r.GroupResource(), o.Name, errors.New("the image is refused"))
		}
		err = s.checkQuotas("Pod", o)
	case *v1.PersistentVolumeClaim:
		o.Finalizers = append(o.Finalizers, claimProtection)
		err = s.checkQuotas("PersistentVolumeClaim", o)
	}

	if err != nil {
		return err
	}

	o.(metav1.Object).SetNamespace(ns)
	return s.apiServer.Create(r, o, ns)
}

func (s *admittingServer) checkQuotas(kind string, o runtime.Object) error {
	request := admission.NewAttributesRecord(o, nil, versionedKind(kind), metav1.NamespaceDefault,
		o.(metav1.Object).GetName(), resourceOfKind(kind), "", admission.Create, nil, false, nil)

	_, err := resourcequota.CheckRequest(s.countQuotas(), request, s.evaluators[kind], nil)
	return err
}

// countQuotas returns the quotas, with the status that the quota controller would give them.
func (s *admittingServer) countQuotas() (all []v1.ResourceQuota) {
	for _, o := range s.listKind("ResourceQuota") {
		q := o.(*v1.ResourceQuota)
		used := quota.Subtract(q.Spec.Hard, q.Spec.Hard)
		for kind, evaluator := range s.evaluators {
			for _, counted := range s.listKind(kind) {
				used = quota.Add(used, mustGet(evaluator.Usage(counted)))
			}
		}

		q.Status = v1.ResourceQuotaStatus{Hard: q.Spec.Hard, Used: quota.Mask(used, quota.ResourceNames(q.Spec.Hard))}
		all = append(all, *q)
	}

	return all
}

func (s *admittingServer) Patch(
	r schema.GroupVersionResource, o runtime.Object, ns string, _ ...metav1.PatchOptions,
) error {
	return s.Update(r, o, ns)
}

func (s *admittingServer) Update(
	r schema.GroupVersionResource, o runtime.Object, ns string, _ ...metav1.UpdateOptions,
) error {
	m := o.(metav1.Object)
	old, err := s.Get(r, ns, m.GetName())
	if err != nil {
		return err
	}

	stored := old.(metav1.Object)
	invalid := validation.ValidateOwnerReferences(m.GetOwnerReferences(), field.NewPath("ownerReferences"))
	if m.GetUID() != "" && m.GetUID() != stored.GetUID() {
		invalid = append(invalid, field.Invalid(field.NewPath("uid"), m.GetUID(), "is that of another object"))
	}
	if len(invalid) > 0 {
		return apierrors.NewInvalid(schema.GroupKind{Group: r.Group, Kind: r.Resource}, m.GetName(), invalid)
	}

	m.SetDeletionTimestamp(stored.GetDeletionTimestamp())
	if err := s.apiServer.Update(r, o, ns); err != nil {
		return err
	}

	if m.GetDeletionTimestamp() != nil && !isHeld(o) {
		s.afterRequest = func() { must(s.ObjectTracker.Delete(r, ns, m.GetName())) }
	}
	return nil
}

// Delete turns the propagation policy into a finalizer for the garbage collector.
func (s *admittingServer) Delete(r schema.GroupVersionResource, ns, name string, opts ...metav1.DeleteOptions) error {
	o, err := s.Get(r, ns, name)
	if err != nil {
		return err
	}

	m, options := o.(metav1.Object), opts[0]
	if p := options.Preconditions; p != nil && p.UID != nil && *p.UID != m.GetUID() {
		return apierrors.NewConflict(r.GroupResource(), name, errors.New("the UID is that of another object"))
	}

	before := m.GetFinalizers()
	if options.PropagationPolicy != nil {
		m.SetFinalizers(finalizersFor(*options.PropagationPolicy, before))
	}

	switch {
	case !isHeld(o):
		return s.ObjectTracker.Delete(r, ns, name)
	case m.GetDeletionTimestamp() == nil:
		m.SetDeletionTimestamp(new(metav1.Now().Rfc3339Copy()))
		m.SetGeneration(m.GetGeneration() + 1)
	case slices.Equal(before, m.GetFinalizers()):
		return nil
	}

	m.SetResourceVersion(s.nextSerial())
	return s.ObjectTracker.Update(r, o, ns)
}

func finalizersFor(policy metav1.DeletionPropagation, before []string) []string {
	wanted := map[string]bool{
		metav1.FinalizerOrphanDependents: policy == metav1.DeletePropagationOrphan,
		metav1.FinalizerDeleteDependents: policy == metav1.DeletePropagationForeground,
	}

	after := slices.Clone(before)
	for finalizer, isWanted := range wanted {
		if !isWanted {
			after = slices.DeleteFunc(after, func(other string) bool { return other == finalizer })
		} else if !slices.Contains(after, finalizer) {
			after = append(after, finalizer)
		}
	}

	return after
}

// isHeld reports whether an object stays when it is deleted.
func isHeld(o runtime.Object) bool {
	if p, ok := o.(*v1.Pod); ok {
		return !isRemovable(p)
	}
	return len(o.(metav1.Object).GetFinalizers()) > 0
}

// request makes a request as a client does.
func (s *admittingServer) request(action clienttesting.Action) (runtime.Object, error) {
	return s.client.Invokes(action, nil)
}
