// Package podcheck validates pods and the kinds that run, scale or protect pods, with Kubernetes' field paths and types
// of cause. A few of those paths name no field of the object; they are kept, since clients compare them.
//
// The objects must have their defaults. All functions are safe for concurrent use, and modify no argument.
package podcheck

import (
	"cmp"
	"context"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/ratchet"
)

// Validator has the form of kube.Type's Validate.
type Validator = func(context.Context, *kube.Change) field.ErrorList

// For returns the validator of a built-in kind, or nil if the kind is not this package's. Autoscalers must be of
// autoscaling/v2.
//
// An update may keep the faults that its object has, and a planned object those of its draft. So what an earlier
// version or a Go program has stored can still be changed, and gets its pods.
func For(kind string) Validator { return validators[kind] }

var validators = map[string]Validator{
	"Pod":                     validatePod,
	"PodTemplate":             newValidator(checkPodTemplate, nil, nil),
	"ReplicationController":   newValidator(checkController, nil, checkControllerStatus),
	"ReplicaSet":              newValidator(checkReplicaSet, checkReplicaSetUpdate, checkReplicaSetStatus),
	"Deployment":              newValidator(checkDeployment, checkDeploymentUpdate, checkDeploymentStatus),
	"StatefulSet":             newValidator(checkStatefulSet, checkStatefulSetUpdate, checkStatefulSetStatus),
	"DaemonSet":               newValidator(checkDaemonSet, checkDaemonSetUpdate, checkDaemonSetStatus),
	"ControllerRevision":      newValidator(checkRevision, checkRevisionUpdate, nil),
	"Job":                     newValidator(checkJob, checkJobUpdate, checkJobStatus),
	"CronJob":                 newValidator(checkCronJob, nil, nil),
	"HorizontalPodAutoscaler": newValidator(checkAutoscaler, nil, checkAutoscalerStatus),
	"PodDisruptionBudget":     newValidator(checkBudget, nil, checkBudgetStatus),
}

// newValidator joins the rules of a kind: for any object, for an update, and for a write of the status. The last two
// may be nil.
func newValidator[T any](object func(place, *T), update, status func(at place, old, now *T)) Validator {
	return func(_ context.Context, c *kube.Change) field.ErrorList {
		old := kube.As[T](c.Old)

		return findNewFaults(c, func(at place, o *kube.Object) {
			now := kube.As[T](o)
			if c.Subresource == "status" && old != nil {
				if status != nil {
					status(at.in("status"), old, now)
				}
				return
			}

			object(at, now)
			if old != nil && update != nil {
				update(at, old, now)
			}
		})
	}
}

// findNewFaults returns the faults of the change's new object that its old object or its draft does not have.
func findNewFaults(c *kube.Change, check func(place, *kube.Object)) field.ErrorList {
	faults := collect(nil, func(at place) { check(at, c.New) })
	before := cmp.Or(c.Old, c.Draft)
	if len(faults) == 0 || before == nil {
		return faults
	}

	return ratchet.NewFaults(faults, collect(nil, func(at place) { check(at, before) }))
}

// The origins of the faults that a cluster may overlook.
const (
	containersOnly = "containersOnly"
	gated          = "gated"
)

// IsGated reports whether a fault is the use of a feature that the cluster has, and that Kubernetes has only behind a
// feature gate.
func IsGated(fault *field.Error) bool { return fault.Origin == gated }

// SuitsProcesses reports whether a fault is none for a pod that runs as a process or a function: a missing image, or a
// resource that the application has named without a domain.
func SuitsProcesses(fault *field.Error) bool { return fault.Origin == containersOnly }

// ClaimSpec checks the spec of a PersistentVolumeClaim.
func ClaimSpec(spec *corev1.PersistentVolumeClaimSpec, root *field.Path) field.ErrorList {
	return collect(root, func(at place) { checkClaimSpec(at, spec) })
}

// NodeSelector checks a selector, which may be nil.
func NodeSelector(selector *corev1.NodeSelector, root *field.Path) field.ErrorList {
	return collect(root, func(at place) { ifSet(at, selector, checkNodeSelector) })
}

// Tolerations checks each toleration.
func Tolerations(all []corev1.Toleration, root *field.Path) field.ErrorList {
	return collect(root, func(at place) { each(at, all, checkToleration) })
}
