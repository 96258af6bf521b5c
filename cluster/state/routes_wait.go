package state

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// WaitServing waits until all gateways serve the current version of a route or an object, and returns its status. kind
// is "Route", or one of the kinds in RouteObjects. key is namespace/name, or the name of a class. WaitServing does not
// wait for a certificate that is still being ordered.
//
// Errors: raftstore.ErrNotFound, also if the row is deleted meanwhile; the error of ctx, together with the problems in
// the status; the errors of the store.
func (t *Tables) WaitServing(ctx context.Context, kind, key string) (workload.RouteStatus, error) {
	if t.kinds == nil {
		return workload.RouteStatus{}, schema.ErrNoStore
	}

	storeKey := t.RouteObjects.Prefix() + kind + "/" + key
	if kind == "Route" {
		storeKey = t.Routes.Prefix() + key
	}

	type versionAndStatus struct {
		workload.RouteVersion
		Status workload.RouteStatus `json:"status"`
	}

	var row versionAndStatus
	exists := false
	why := "no gateway has seen it; a node needs the addon of package cluster/ingress"
	for ev, err := range t.store.Watch(ctx, raftstore.Range{From: storeKey, To: storeKey + "\x00"}) {
		switch {
		case err != nil:
			return row.Status, fmt.Errorf("cluster: %s %s is not served (%s): %w", kind, key, why, err)
		case ev.Op == clusterparts.Put:
			row = versionAndStatus{}
			exists = true
			if json.Unmarshal(ev.Value.Value, &row) != nil || row.Status.Generation != row.Generation {
				continue
			}
			if row.Status.Serving {
				return row.Status, nil
			}
			why = strings.Join(row.Status.Problems, "; ")
		case ev.Op == clusterparts.Reset:
			exists = false
		case ev.Op == clusterparts.Delete || !exists:
			return workload.RouteStatus{}, fmt.Errorf("cluster: %s %s: %w", kind, key, raftstore.ErrNotFound)
		}
	}

	return row.Status, clusterparts.ErrWatchEnded
}
