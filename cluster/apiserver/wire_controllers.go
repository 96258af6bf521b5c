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
	w.wireNamespaces()
	w.wireQuotas()
	w.wireGarbage()
	return nil
}

func (w *wiring) wireNamespaces() {
	r := w.registry
	spaces := namespaces.Install(r, w.types.Kind("", "Namespace"))
	w.defaults = slices.Insert(w.defaults, 0, spaces.CreateDefaults) // the others put objects into them
	if w.mode.HasPlugin("NamespaceLifecycle") {
		r.InTransaction = append(r.InTransaction, spaces.AdmitChange)
	}

	if w.runs.Namespaces {
		w.controllers["deleted namespaces"] = spaces.EmptyDeleted
	}
	w.addClusterController("implied namespaces", func(ctx context.Context) error {
		return spaces.CreateImplied(ctx, w.node.Store, w.namespacedPrefixes())
	})
}

func (w *wiring) wireQuotas() {
	if !w.mode.HasPlugin("ResourceQuota") {
		return
	}

	t := w.types.Kind("", "ResourceQuota")
	if w.mode.IsBare() {
		quota.InstallUncounted(w.registry, t)
		return
	}

	quotas := quota.Install(w.registry, t, w.node.Quotas)
	w.controllers["quotas"] = func(ctx context.Context) error { return quotas.Count(ctx, w.node.Store, w.pods.State) }
}

func (w *wiring) wireGarbage() {
	r, store := w.registry, w.node.Store
	w.controllers["side rows"] = func(ctx context.Context) error { return garbage.SweepSides(ctx, store) }

	collector := &garbage.Collector{Registry: r, Store: store, Logger: w.cfg.Logger}
	if !w.mode.IsBare() {
		r.Validate = append(r.Validate, collector.CheckAnnotatedOwner, collector.CheckClaimRetention)
	}

	if w.runs.GarbageCollection {
		r.InTransaction = append(r.InTransaction, garbage.KeepLink)
		w.controllers["garbage"] = collector.Run
		w.controllers["refused garbage"] = collector.RetryRefused
	}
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
