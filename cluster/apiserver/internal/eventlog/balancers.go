package eventlog

import (
	"context"
	"encoding/json"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/internal/base/ipam"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/raftstore"
)

// RecordBalancerProblems stores an event for each new problem of a service of type LoadBalancer. It runs until ctx ends
// or it fails.
func RecordBalancerProblems(ctx context.Context, store *raftstore.Store) error {
	return recordProblems(ctx, store, ipam.Balancers, func(row raftstore.KV) []record {
		return listBalancerProblems(ctx, store, row)
	})
}

func listBalancerProblems(ctx context.Context, store *raftstore.Store, row raftstore.KV) []record {
	var status struct{ Service, Problem string }
	if json.Unmarshal(row.Value, &status) != nil || status.Problem == "" {
		return nil
	}

	service, err := store.Get(ctx, schema.Services+status.Service, raftstore.Local())
	if err != nil { // it has been deleted
		return nil
	}

	name := kube.ParseName(status.Service)
	about := corev1.ObjectReference{
		APIVersion: "v1",
		Kind:       "Service",
		Namespace:  name.Namespace,
		Name:       name.Name,
		UID:        kube.UID(service.Key, service.Create, ""),
	}

	why := events.Shorten(status.Problem)
	return []record{{About: about, Reason: "SyncLoadBalancerFailed", Message: why, Warning: true}}
}
