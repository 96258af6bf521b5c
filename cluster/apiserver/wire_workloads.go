package apiserver

import (
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admitter"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/bare"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/ephemeral"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/setview"
)

func (w *wiring) wireWorkloads() error {
	bare.OrphanByDefault(w.types.Kind("", "ReplicationController"))
	if !w.runs.Sets {
		bare.StoreSets(w.types)
		if w.runs.Pods {
			w.controllers["ephemeral volumes"] = w.claimEphemeralVolumes
		}
		return nil
	}

	views, err := setview.New(w.types, &w.node.Tables)
	if err != nil {
		return fmt.Errorf("apiserver: making the views of sets: %w", err)
	}

	w.controllers["hidden sets"] = func(ctx context.Context) error {
		return views.ReportHidden(ctx, w.registry, w.node.Store, w.cfg.Logger)
	}
	w.controllers["revisions"] = func(ctx context.Context) error { return views.AdoptRevisions(ctx, w.registry) }
	w.controllers["labels of claims"] = func(ctx context.Context) error { return views.LabelClaims(ctx, w.node.Store) }

	admission := admitter.Config{
		Registry: w.registry,
		Store:    w.node.Store,
		Types:    w.types,
		Tables:   &w.node.Tables.Tables,
		Pods:     w.pods,
		Sets:     views,
		Logger:   w.cfg.Logger,
	}

	admitting := loops{
		"ephemeral volumes": w.claimEphemeralVolumes,
		"admitter":          admission.Run,
		"earlier rows": func(ctx context.Context) error {
			if err := views.MarkEarlierRows(ctx, w.node.Store); err != nil {
				return err
			}
			<-ctx.Done() // a loop that returns begins again
			return nil
		},
	}

	// The admitter has an election of its own, which all releases that can run together must agree on.
	w.loops["election of the admitter"] = func(ctx context.Context) error {
		return w.lead(ctx, "admitter", func(ctx context.Context) { w.runLoops(ctx, admitting) })
	}
	return nil
}

func (w *wiring) claimEphemeralVolumes(ctx context.Context) error {
	claims := ephemeral.Config{
		Registry: w.registry,
		Store:    w.node.Store,
		Types:    w.types,
		Pods:     w.node.Pods,
		Logger:   w.cfg.Logger,
	}

	return claims.Run(ctx)
}
