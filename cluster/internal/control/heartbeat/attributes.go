package heartbeat

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler"
)

// followGossip copies the changes of the node's gossip attributes to its row.
func (h *Heartbeat) followGossip(ctx context.Context) error {
	if h.cfg.Members == nil {
		return nil
	}

	for ev, err := range h.cfg.Members.Watch(ctx) {
		if err != nil { // the row keeps the last attributes
			break
		}
		if ev.Op == clusterparts.Put && ev.Key == h.cfg.Members.Self().Name {
			if err := h.WriteAttributes(ctx); err != nil {
				return err
			}
		}
	}

	return nil
}

// followAttributes copies their other changes, until ctx ends.
func (h *Heartbeat) followAttributes(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-h.cfg.AttributesChanged:
			if err := h.WriteAttributes(ctx); err != nil {
				return err
			}
		}
	}
}

// WriteAttributes returns nil once the node's row has its present attributes.
func (h *Heartbeat) WriteAttributes(ctx context.Context) error {
	return h.cfg.Registry.SetAttributes(ctx, h.Session(), h.cfg.Attributes)
}

// CheckInitialTaints returns joined *clusterparts.FieldErrors for what Registration.InitialTaints must not have.
func CheckInitialTaints(taints []scheduler.Taint) error {
	errs := validation.FieldErrors{Object: "cluster.Config"}
	if len(taints) > maxWorkerTaints {
		errs.Addf("InitialTaints", "has %d elements; must have at most %d", len(taints), maxWorkerTaints)
		return errs.Err()
	}

	for i := range taints {
		err := scheduler.Node{Name: "node", Taints: taints[i : i+1]}.Validate()
		if fault, isInvalid := errors.AsType[*clusterparts.FieldError](err); isInvalid {
			errs.Add(fmt.Sprintf("InitialTaints[%d]", i), fault.Reason)
		}
	}

	return errs.Err()
}
