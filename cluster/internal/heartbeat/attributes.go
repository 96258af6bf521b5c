package heartbeat

import (
	"context"

	"github.com/clusterparts/clusterparts"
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
