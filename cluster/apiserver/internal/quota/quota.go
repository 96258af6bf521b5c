// Package quota enforces ResourceQuotas. What passes admission is charged in its own transaction. Pods from Go pass no
// admission unless they ask for it, so a quota also has a row for the scheduler, which leaves those beyond it pending.
package quota

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Quotas is safe for concurrent use.
type Quotas struct {
	registry *registry.Registry
	t        *kube.Type // stored whole
	rows     SchedulerRows

	isUncounted bool // see [InstallUncounted]
}

// SchedulerRows is the table of the scheduler's quotas.
type SchedulerRows interface {
	PutTx(tx *raftstore.Tx, key string, q scheduler.Quota, opts ...raftstore.WriteOption) error
	DeleteTx(tx *raftstore.Tx, key string) error
}

// Install adds quotas to admission.
func Install(r *registry.Registry, t *kube.Type, rows SchedulerRows) *Quotas {
	q := &Quotas{registry: r, t: t, rows: rows}
	r.InTransaction = append(r.InTransaction, q.chargeChange, q.tellScheduler)
	return q
}

// InstallUncounted adds quotas to the admission of a server on which nothing counts. As on kube-apiserver without its
// controllers, the limits are those that a client has written to a quota's status.
func InstallUncounted(r *registry.Registry, t *kube.Type) {
	q := &Quotas{registry: r, t: t, isUncounted: true}
	r.InTransaction = append(r.InTransaction, q.chargeChange)
}

func (q *Quotas) tellScheduler(tx *raftstore.Tx, c *kube.Change) error {
	if c.Type != q.t || c.Subresource != "" {
		return nil
	}

	key := fmt.Sprintf("%s/resourcequota.%s", c.Name.Namespace, c.Name.Name) // apart from those that Go puts
	quota := kube.As[corev1.ResourceQuota](c.New)
	hard := scheduler.Resources{}

	for _, term := range scopesOf(quota) {
		if !slices.Contains(knownScopes, term.ScopeName) {
			return &clusterparts.FieldError{
				Path:   "spec.scopes",
				Reason: fmt.Sprintf("has %.40q; must be among %v", term.ScopeName, knownScopes),
			}
		}
	}

	for _, limit := range slices.Sorted(maps.Keys(quota.Spec.Hard)) {
		name := strings.TrimPrefix(strings.TrimPrefix(string(limit), "requests."), "count/")
		amount := quota.Spec.Hard[limit]
		if c.Remove || resourceOf(limit) != "pods" || strings.HasPrefix(name, "limits.") || len(scopesOf(quota)) > 0 {
			continue
		}

		value := amount.Value()
		if name == "cpu" {
			value = amount.MilliValue()
		}
		if other, twice := hard[name]; !twice || value < other {
			hard[name] = value
		}
	}

	if len(hard) == 0 {
		return q.rows.DeleteTx(tx, key)
	}

	return q.rows.PutTx(tx, key, scheduler.Quota{Hard: hard})
}

type measuringStep struct{}

func (q *Quotas) chargeChange(tx *raftstore.Tx, c *kube.Change) error {
	if !c.Type.Namespaced || c.Delete != nil || c.Subresource == "status" {
		return nil
	}

	r := kube.TxReader{Tx: tx}
	view := q.t.View

	plural := c.Type.GroupResource().String()
	ofNamespace := raftstore.Range{Prefix: view.Prefixes[0] + c.Name.Namespace + "/", KeysOnly: true}
	for _, kv := range slices.Collect(r.Range(ofNamespace)) {
		e, err := view.Read(r, view.Names(r, kv.Key)[0])
		if err != nil {
			return err
		}
		if e == nil {
			return c.Forbid("the quota %s cannot be read", kv.Key)
		}

		quota := kube.TypedBody[corev1.ResourceQuota](e)
		quota.Namespace, quota.Name = e.Meta.Namespace, e.Meta.Name

		before := usage{}
		if c.Old != nil {
			before = measureObject(plural, func() *kube.Object { return c.Old }).under(quota)
		}

		after := kube.Remember(c, measuringStep{}, func() usage {
			return measureObject(plural, func() *kube.Object { return c.New })
		})

		classes := q.readStorage(r, plural, quota)
		before = before.withEffectiveClass(classes)
		after = after.withEffectiveClass(classes)

		limits := *quota // it shares Status.Used
		if q.isUncounted {
			limits.Spec.Hard = quota.Status.Hard
		}

		isCharged, err := chargeQuota(c, &limits, before, after.under(quota))
		if err != nil {
			return err
		}
		if isCharged {
			storage.PutBodyTx(tx, kv.Key, e, kube.From(quota))
		}
	}

	return nil
}

// UncountedError is the refusal by a quota that is so new that its usage is not counted yet.
type UncountedError struct{ *apierrors.StatusError }

func (e UncountedError) Unwrap() error { return e.StatusError }

// chargeQuota only adds. What is freed is left to the next count.
func chargeQuota(c *kube.Change, q *corev1.ResourceQuota, before, after usage) (isCharged bool, _ error) {
	var exceeded struct{ requested, used, limited []string }

	for _, name := range slices.Sorted(maps.Keys(q.Spec.Hard)) {
		if c.Old == nil && slices.Contains(after.unsaid, name) {
			return false, c.Forbid("failed quota: %s: must specify %s for each container", q.Name, name)
		}

		more := after.amounts[name].DeepCopy()
		more.Sub(before.amounts[name])
		if more.Sign() <= 0 {
			continue
		}

		used, isCounted := q.Status.Used[name]
		if !isCounted { // clients repeat this by themselves, so a quota and what it limits can be applied together
			message := fmt.Sprintf("status unknown for quota: %s, resources: %s", q.Name, name)
			return false, UncountedError{apierrors.NewTooManyRequests(message, 1)}
		}

		addAmounts(q.Status.Used, corev1.ResourceList{name: more})
		if hard := q.Spec.Hard[name]; hard.Cmp(q.Status.Used[name]) < 0 {
			exceeded.requested = append(exceeded.requested, fmt.Sprintf("%s=%v", name, &more))
			exceeded.used = append(exceeded.used, fmt.Sprintf("%s=%v", name, &used))
			exceeded.limited = append(exceeded.limited, fmt.Sprintf("%s=%v", name, &hard))
		}

		isCharged = true
	}

	if len(exceeded.requested) > 0 {
		return false, c.Forbid("exceeded quota: %s, requested: %s, used: %s, limited: %s", q.Name,
			strings.Join(exceeded.requested, ","), strings.Join(exceeded.used, ","),
			strings.Join(exceeded.limited, ","))
	}

	return isCharged, nil
}
