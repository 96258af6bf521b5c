package bare

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apimeta "k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
)

// ServeEvictions lets a client delete a pod if the status of the pod's disruption budget allows that.
func ServeEvictions(r *registry.Registry, types kube.Catalog) {
	e := evictor{r, types.Kind("", "Pod"), types.Kind(policyv1.GroupName, "PodDisruptionBudget")}
	podview.AddEviction(e.pods, e.postEviction)
}

type evictor struct {
	registry      *registry.Registry
	pods, budgets *kube.Type
}

func (e evictor) postEviction(
	ctx context.Context, q *kube.Request, posted *kube.Object, opts kube.Options,
) (*kube.Object, error) {
	name := kube.Name{Namespace: q.Namespace, Name: q.Name}
	how := cmp.Or(kube.As[policyv1.Eviction](posted).DeleteOptions, &metav1.DeleteOptions{})
	opts.DryRun = opts.DryRun || len(how.DryRun) > 0

	current, err := readPodIf(ctx, e.registry, e.pods, name, how.Preconditions)
	if err != nil {
		return nil, err
	}

	pod := kube.Typed[corev1.Pod](current)
	ofStatus := kube.Options{Subresource: "status", DryRun: opts.DryRun}
	if err := e.spendBudget(ctx, pod, ofStatus); err != nil {
		return nil, err
	}
	if err := e.markDisrupted(ctx, pod, ofStatus); err != nil {
		return nil, err
	}

	how.Preconditions = &metav1.Preconditions{UID: &pod.UID} // the mark has changed the resourceVersion
	_, _, err = e.registry.Delete(ctx, e.pods, name, opts, *how)
	return podview.Created(), err
}

func (e evictor) spendBudget(ctx context.Context, pod *corev1.Pod, opts kube.Options) error {
	if pod.Status.Phase == corev1.PodPending || hasFinished(pod) || pod.DeletionTimestamp != nil {
		return nil
	}

	budgets, err := e.findBudgets(ctx, pod)
	if err != nil || len(budgets) == 0 {
		return err
	}
	if len(budgets) > 1 {
		return kube.NewError(http.StatusInternalServerError, metav1.StatusReasonUnknown,
			"This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.")
	}

	_, err = e.registry.Update(ctx, e.budgets, budgets[0], opts, func(o *kube.Object) error {
		budget := kube.As[policyv1.PodDisruptionBudget](o)
		if err := countDisruption(budget, pod); err != nil {
			return err
		}

		*o = *kube.From(budget)
		return nil
	})
	return err
}

func (e evictor) findBudgets(ctx context.Context, pod *corev1.Pod) (found []kube.Name, _ error) {
	all, err := e.registry.List(ctx, e.budgets.View, pod.Namespace)
	if err != nil {
		return nil, fmt.Errorf("listing the disruption budgets: %w", err)
	}

	for _, entry := range all {
		selector, err := metav1.LabelSelectorAsSelector(kube.Typed[policyv1.PodDisruptionBudget](entry).Spec.Selector)
		if err == nil && selector.Matches(labels.Set(pod.Labels)) {
			found = append(found, kube.NameOf(entry.Meta))
		}
	}

	return found, nil
}

// countDisruption takes a pod from a budget's allowance, or returns the refusal.
func countDisruption(budget *policyv1.PodDisruptionBudget, pod *corev1.Pod) error {
	s := &budget.Status
	switch {
	case !isPodReady(pod) && releasesUnreadyPods(budget):
		return nil
	case s.ObservedGeneration < budget.Generation:
		const cause = "The disruption budget %s is still being processed by the server."
		return podview.RefuseEviction(fmt.Sprintf(cause, budget.Name), 10)
	case s.DisruptionsAllowed <= 0:
		const cause = "The disruption budget %s needs %d healthy pods and has %d currently"
		return podview.RefuseEviction(fmt.Sprintf(cause, budget.Name, s.DesiredHealthy, s.CurrentHealthy), 0)
	}

	if s.DisruptedPods == nil {
		s.DisruptedPods = map[string]metav1.Time{}
	}
	s.DisruptedPods[pod.Name] = metav1.Now()

	s.DisruptionsAllowed--
	if s.DisruptionsAllowed == 0 {
		apimeta.SetStatusCondition(&s.Conditions, metav1.Condition{
			Type:               policyv1.DisruptionAllowedCondition,
			Status:             metav1.ConditionFalse,
			Reason:             policyv1.InsufficientPodsReason,
			ObservedGeneration: s.ObservedGeneration,
		})
	}

	return nil
}

func isPodReady(pod *corev1.Pod) bool {
	return slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

func releasesUnreadyPods(budget *policyv1.PodDisruptionBudget) bool {
	if policy := budget.Spec.UnhealthyPodEvictionPolicy; policy != nil && *policy == policyv1.AlwaysAllow {
		return true
	}
	return budget.Status.DesiredHealthy > 0 && budget.Status.CurrentHealthy >= budget.Status.DesiredHealthy
}

func (e evictor) markDisrupted(ctx context.Context, pod *corev1.Pod, opts kube.Options) error {
	_, err := e.registry.Update(ctx, e.pods, kube.NameOf(pod), opts, func(o *kube.Object) error {
		marked := kube.As[corev1.Pod](o)
		marked.UID = pod.UID // a precondition
		setPodCondition(marked, corev1.PodCondition{
			Type:    corev1.DisruptionTarget,
			Status:  corev1.ConditionTrue,
			Reason:  "EvictionByEvictionAPI",
			Message: "Eviction API: evicting",
		})

		*o = *kube.From(marked)
		return nil
	})
	return err
}
