package podview

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The row has the conditions of a pod's readiness gates, since the row decides whether the pod is ready. The side row
// has them too, with the details that only a client's status has.

// describeGatedStatus is describeStatus for a pod whose conditions Ready and ContainersReady may differ.
func describeGatedStatus(p *workload.Pod) *corev1.PodStatus {
	reported := *p
	reported.Status.Ready = p.Status.ContainersReady()
	reported.Status.ReadySince = cmp.Or(p.Status.ReadySince, p.Status.Started, p.Status.Created)

	out := describeNodeReport(&reported)
	at := indexOfCondition(out.Conditions, corev1.PodReady)
	if at < 0 || p.Status.Ready || !reported.Status.Ready {
		return out
	}

	ready := newCondition(corev1.PodReady, false, reported.Status.ReadySince)
	ready.Reason = "ReadinessGatesNotReady"

	var messages []string
	for _, gate := range p.ClosedReadinessGates() {
		c, isWritten := findGateCondition(p, gate)
		if !isWritten {
			messages = append(messages,
				fmt.Sprintf("corresponding condition of pod readiness gate %q does not exist.", gate))
			continue
		}

		messages = append(messages, fmt.Sprintf(`the status of pod readiness gate %q is not "True"`, gate))
		if c.Since.After(ready.LastTransitionTime.Time) {
			ready.LastTransitionTime.Time = c.Since
		}
	}

	ready.Message = strings.Join(messages, ", ")
	out.Conditions[at] = ready
	return out
}

func indexOfCondition(all []corev1.PodCondition, kind corev1.PodConditionType) int {
	return slices.IndexFunc(all, func(c corev1.PodCondition) bool { return c.Type == kind })
}

func findGateCondition(p *workload.Pod, gate string) (_ workload.PodCondition, found bool) {
	for _, c := range p.Status.Conditions {
		if c.Type == gate {
			return c, true
		}
	}
	return workload.PodCondition{}, false
}

// listClientGates returns the gates of a pod whose conditions the cluster does not write itself.
func listClientGates(p *workload.Pod) []string {
	return slices.DeleteFunc(slices.Clone(p.ReadinessGates), func(gate string) bool {
		return slices.Contains(ownConditions, corev1.PodConditionType(gate))
	})
}

// showGateConditions corrects the conditions of gates that a program has since written from Go, or that the pod has
// lost by moving.
func showGateConditions(p *workload.Pod, status *corev1.PodStatus) {
	shown := slices.Clone(status.Conditions)
	for _, gate := range listClientGates(p) {
		stored, isStored := findGateCondition(p, gate)
		at := indexOfCondition(shown, corev1.PodConditionType(gate))
		if at >= 0 && isStored && isSameCondition(shown[at], stored) {
			continue
		}

		if at >= 0 {
			shown = slices.Delete(shown, at, at+1)
		}
		if isStored {
			c := newCondition(corev1.PodConditionType(gate), stored.True, stored.Since)
			c.Reason, c.Message = stored.Reason, stored.Message
			shown = append(shown, c)
		}
	}

	status.Conditions = shown
}

func isSameCondition(written corev1.PodCondition, stored workload.PodCondition) bool {
	isTrue := written.Status == corev1.ConditionTrue
	return isTrue == stored.True && written.Reason == stored.Reason && written.Message == stored.Message
}

func hashConditions(conditions []workload.PodCondition) string {
	return fmt.Sprintf("%.8x", sha256.Sum256(kube.Encode(conditions)))
}

// putGateConditions gives the row those conditions of a client's status that open or close the pod's gates, or
// that the rules of its Job may ask for.
func (v *view) putGateConditions(tx *raftstore.Tx, p *workload.Pod, written []corev1.PodCondition) error {
	kept := listClientGates(p)
	if p.Origin.Kind == workload.Job {
		for _, c := range written {
			isValid := len(validation.IsQualifiedName(string(c.Type))) == 0
			if isValid && c.Status != corev1.ConditionUnknown && !slices.Contains(ownConditions, c.Type) {
				kept = append(kept, string(c.Type))
			}
		}
	}
	if len(kept)+len(p.Status.Conditions) == 0 {
		return nil
	}

	var conditions []workload.PodCondition
	for _, gate := range kept {
		if at := indexOfCondition(written, corev1.PodConditionType(gate)); at >= 0 {
			conditions = append(conditions, workload.PodCondition{
				Type:    gate,
				True:    written[at].Status == corev1.ConditionTrue,
				Reason:  written[at].Reason,
				Message: written[at].Message,
			})
		}
	}

	return v.pods.ReplaceConditionsTx(tx, p.Key(), conditions)
}
