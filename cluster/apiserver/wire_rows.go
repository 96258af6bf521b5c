package apiserver

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rowview"
)

// wireRows serves the kinds that Apply takes, other than pods and sets, with endpoints and events.
func (w *wiring) wireRows() error {
	var prefixes []string
	store := w.node.Store
	w.types, prefixes = rowview.Install(w.types, &w.node.Tables)
	w.controllers["creation times"] = func(ctx context.Context) error { return rowview.Stamp(ctx, store, prefixes...) }

	return nil
}
