package apiserver

import (
	"context"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/garbage"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/namespaces"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/quota"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func (w *wiring) wireControllers() error {
	r, store := w.registry, w.node.Store
	spaces := namespaces.Install(r, w.types.Kind("", "Namespace"))
	w.defaults = slices.Insert(w.defaults, 0, spaces.CreateDefaults) // the others put objects into them
	w.controllers["deleted namespaces"] = spaces.EmptyDeleted
	w.controllers["implied namespaces"] = func(ctx context.Context) error {
		return spaces.CreateImplied(ctx, store, w.namespacedPrefixes())
	}

	quotas := quota.Install(r, w.types.Kind("", "ResourceQuota"), w.node.Quotas)
	w.controllers["quotas"] = func(ctx context.Context) error { return quotas.Count(ctx, store, w.pods.State) }

	collector := &garbage.Collector{Registry: r, Store: store, Logger: w.cfg.Logger}
	r.Validate = append(r.Validate, collector.CheckServiceOwner, collector.CheckClaimRetention)
	r.InTransaction = append(r.InTransaction, garbage.KeepLink)
	w.controllers["garbage"] = collector.Run
	w.controllers["refused garbage"] = collector.RetryRefused
	w.controllers["side rows"] = func(ctx context.Context) error { return garbage.SweepSides(ctx, store) }
	return nil
}

// namespacedPrefixes returns those of the rows that Go can put into a namespace: the cluster's, and the application's
// own.
func (w *wiring) namespacedPrefixes() []string {
	prefixes := []string{w.node.Sets.Prefix()}
	for _, k := range w.node.Kinds() {
		if k.Namespaced {
			prefixes = append(prefixes, k.Prefix)
		}
	}

	for _, t := range w.types {
		if t.Namespaced && t.View != nil && !strings.HasPrefix(t.View.Prefixes[0], workload.Prefix) {
			prefixes = append(prefixes, t.View.Prefixes[0])
		}
	}

	return prefixes
}
