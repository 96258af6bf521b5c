package rbac

import (
	"context"
	"errors"
	"slices"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// AggregateRoles is the controller that gives each ClusterRole with an aggregationRule the rules of those that it
// selects.
func (a *Authorizer) AggregateRoles(ctx context.Context, store *raftstore.Store) error {
	from := kube.ListVersion(a.registry.Revision())
	isStale := !a.hasOnlyDefaults(ctx, store)
	for batch, err := range a.registry.Watch(ctx, a.clusterRoles.View, from) {
		isStale = isStale || len(batch.Events) > 0
		if err == nil && isStale && !batch.More {
			isStale = false
			err = a.writeAggregates(ctx, store)
		}
		if err != nil {
			return err
		}
	}

	return nil
}

// hasOnlyDefaults reports whether all ClusterRoles are of the one transaction that has put the defaults, which come
// aggregated.
func (a *Authorizer) hasOnlyDefaults(ctx context.Context, store *raftstore.Store) bool {
	revisions := map[raftstore.Revision]bool{}
	count := 0
	all := raftstore.Range{Prefix: a.clusterRoles.View.Prefixes[0], KeysOnly: true}
	for kv, err := range store.Range(ctx, all, raftstore.Local()) {
		if err != nil {
			return false
		}

		revisions[kv.Create] = true
		revisions[kv.Mod] = true
		count++
	}

	return len(revisions) == 1 && count == len(defaultRoles())
}

func (a *Authorizer) writeAggregates(ctx context.Context, store *raftstore.Store) error {
	entries, failed := a.registry.List(ctx, a.clusterRoles.View, "")
	var all []*rbacv1.ClusterRole
	for _, e := range entries {
		all = append(all, kube.Typed[rbacv1.ClusterRole](e))
	}

	for _, role := range all {
		if role.AggregationRule == nil {
			continue
		}

		if rules := gatherRules(all, role); !slices.EqualFunc(rules, role.Rules, isSameRule) {
			_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
				e, err := a.clusterRoles.View.Read(kube.TxReader{Tx: tx}, kube.NameOf(role))
				if e == nil || e.Meta.ResourceVersion != role.ResourceVersion {
					return err // its change starts the next round
				}
				return registry.EnsureTx(tx, a.clusterRoles, kube.NameOf(role), func(r *rbacv1.ClusterRole) bool {
					r.Rules = rules
					return true
				})
			})

			failed = errors.Join(failed, err)
		}
	}

	return failed
}

func isSameRule(a, b rbacv1.PolicyRule) bool {
	return slices.Equal(a.Verbs, b.Verbs) && slices.Equal(a.APIGroups, b.APIGroups) &&
		slices.Equal(a.Resources, b.Resources) &&
		slices.Equal(a.ResourceNames, b.ResourceNames) && slices.Equal(a.NonResourceURLs, b.NonResourceURLs)
}

func appendMissing[T any](to, more []T, isSame func(T, T) bool) []T {
	for _, wanted := range more {
		if !slices.ContainsFunc(to, func(has T) bool { return isSame(has, wanted) }) {
			to = append(to, wanted)
		}
	}
	return to
}

// gatherRules goes through other aggregates to the rules that somebody has written. So a circle of roles keeps none
// that is gone.
func gatherRules(all []*rbacv1.ClusterRole, into *rbacv1.ClusterRole) (rules []rbacv1.PolicyRule) {
	reached := []*rbacv1.ClusterRole{into}
	for i := 0; i < len(reached); i++ {
		if reached[i].AggregationRule == nil {
			rules = appendMissing(rules, reached[i].Rules, isSameRule)
			continue
		}

		for _, written := range reached[i].AggregationRule.ClusterRoleSelectors {
			selector, err := metav1.LabelSelectorAsSelector(&written)
			for _, role := range all {
				if err == nil && selector.Matches(labels.Set(role.Labels)) && !slices.Contains(reached, role) {
					reached = append(reached, role)
				}
			}
		}
	}

	return rules
}
