package apiserver

import (
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/setview"
)

func (w *wiring) wireWorkloads() error {
	views, err := setview.New(w.types, &w.node.Tables)
	if err != nil {
		return fmt.Errorf("apiserver: making the views of sets: %w", err)
	}

	w.controllers["hidden sets"] = func(ctx context.Context) error { return views.ReportHidden(ctx, w.registry) }
	w.controllers["labels of claims"] = func(ctx context.Context) error { return views.LabelClaims(ctx, w.node.Store) }
	return nil
}
