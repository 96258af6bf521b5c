// Package quota enforces ResourceQuotas. What the API creates is charged in its own transaction. The pods of sets do
// not pass the API, so a quota also has a row for the scheduler, which leaves those beyond it pending.
package quota

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Quotas is safe for concurrent use.
type Quotas struct {
	registry *registry.Registry
	t        *kube.Type // stored whole
	rows     SchedulerRows
}

// SchedulerRows is the table of the scheduler's quotas.
type SchedulerRows interface {
	PutTx(tx *raftstore.Tx, key string, q scheduler.Quota, opts ...raftstore.WriteOption) error
	DeleteTx(tx *raftstore.Tx, key string) error
}

// Install adds quotas to admission.
func Install(r *registry.Registry, t *kube.Type, rows SchedulerRows) *Quotas {
	q := &Quotas{r, t, rows}
	r.InTransaction = append(r.InTransaction, q.chargeChange, q.tellScheduler)
	return q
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
		switch counted := resourceOf(limit); {
		case c.Remove, counted != "pods" && counted != "persistentvolumeclaims":
		case counted != "pods", strings.HasPrefix(name, "limits."), len(scopesOf(quota)) > 0:
			c.Warnings.Addf("spec.hard[%s] counts the %s of Deployments and other sets, and does not limit them",
				limit, counted)
		default:
			value := amount.Value()
			if name == "cpu" {
				value = amount.MilliValue()
			}
			if other, twice := hard[name]; !twice || value < other {
				hard[name] = value
			}
		}
	}

	if len(hard) == 0 {
		return q.rows.DeleteTx(tx, key)
	}

	return q.rows.PutTx(tx, key, scheduler.Quota{Hard: hard})
}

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

		quota := kube.Typed[corev1.ResourceQuota](e)
		before := usage{}
		if c.Old != nil {
			before = measureObject(plural, func() *kube.Object { return c.Old }).under(quota)
		}

		after := measureObject(plural, func() *kube.Object { return c.New }).under(quota)

		isCharged, err := chargeQuota(c, quota, before, after)
		if err != nil {
			return err
		}
		if !isCharged {
			continue
		}

		if err := view.Write(tx, &kube.Change{Name: kube.NameOf(quota), New: kube.From(quota)}); err != nil {
			return err
		}
	}

	return nil
}

// chargeQuota only adds. What is freed is left to the next count.
func chargeQuota(c *kube.Change, q *corev1.ResourceQuota, before, after usage) (isCharged bool, _ error) {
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
			return false, apierrors.NewTooManyRequests(fmt.Sprintf("status unknown for quota: %s, resources: %s",
				q.Name, name), 1)
		}

		addAmounts(q.Status.Used, corev1.ResourceList{name: more})
		if hard := q.Spec.Hard[name]; hard.Cmp(q.Status.Used[name]) < 0 {
			return false, c.Forbid("exceeded quota: %s, requested: %s=%v, used: %[2]s=%[4]v, limited: %[2]s=%[5]v",
				q.Name, name, &more, &used, &hard)
		}

		isCharged = true
	}

	return isCharged, nil
}

// Count keeps the status of all quotas, until ctx ends or something fails.
func (q *Quotas) Count(ctx context.Context) error {
	c := &counter{Quotas: q}
	return q.registry.Repeat(ctx, c.countOnce)
}

// counter measures only the objects that have changed since its last pass.
type counter struct {
	*Quotas
	measured, former map[*kube.Entry]usage
	views            map[*kube.View]bool
}

// countOnce reads a quota before what it counts. A charge that the count has missed has changed the quota, so its write
// fails.
func (c *counter) countOnce(ctx context.Context) ([]*kube.View, error) {
	c.former = c.measured
	c.measured = map[*kube.Entry]usage{}
	c.views = map[*kube.View]bool{c.t.View: true}

	all, failure := c.registry.List(ctx, c.t.View, "")
	changed := map[*kube.Entry]*corev1.ResourceQuota{}
	for _, e := range all {
		quota := kube.Typed[corev1.ResourceQuota](e)
		used, err := c.countUsage(ctx, quota)
		status := corev1.ResourceQuotaStatus{Hard: quota.Spec.Hard, Used: used}
		failure = cmp.Or(failure, err)
		if err == nil && !equality.Semantic.DeepEqual(status, quota.Status) {
			quota.Status, changed[e] = status, quota
		}
	}

	err := registry.ForEach(slices.Collect(maps.Keys(changed)), func(e *kube.Entry) error {
		_, err := c.registry.Update(ctx, c.t, kube.NameOf(e.Meta), kube.Options{Subresource: "status"},
			func(o *kube.Object) error {
				*o = *kube.From(changed[e])
				return nil
			})
		return err
	})

	return slices.Collect(maps.Keys(c.views)), cmp.Or(failure, err)
}

func (c *counter) countUsage(ctx context.Context, quota *corev1.ResourceQuota) (corev1.ResourceList, error) {
	catalog, err := c.registry.Catalog(ctx)
	if err != nil {
		return nil, err
	}

	used := corev1.ResourceList{}
	sums := map[*kube.Type]corev1.ResourceList{}
	for limit := range quota.Spec.Hard {
		plural := schema.ParseGroupResource(resourceOf(limit))
		t := catalog.Find(plural.Group, "", plural.Resource)
		if t != nil && t.View != nil && sums[t] == nil {
			sums[t], err = c.sumObjects(ctx, t, quota)
			if err != nil {
				return nil, err
			}
		}
		used[limit] = sums[t][limit]
	}

	return used, nil
}

func (c *counter) sumObjects(
	ctx context.Context, t *kube.Type, quota *corev1.ResourceQuota,
) (corev1.ResourceList, error) {
	c.views[t.View] = true
	all, err := c.registry.List(ctx, t.View, quota.Namespace)
	sum := corev1.ResourceList{}
	for _, e := range all {
		u, known := c.former[e]
		if !known {
			u = measureObject(t.GroupResource().String(), e.Object)
		}
		c.measured[e] = u
		addAmounts(sum, u.under(quota).amounts)
	}

	return sum, err
}
