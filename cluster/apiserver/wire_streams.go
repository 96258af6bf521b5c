package apiserver

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/bare"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/metrics"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/streams"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func (w *wiring) wireStreams() error {
	s := &streams.Server{
		Logs: w.node.Logs, Exec: w.node.Exec, DialPod: w.node.DialPod, Admit: w.admitConnection,
		Authorize: func(ctx context.Context, q *kube.Request) error { return w.authorize(ctx, q) },
		Pod: func(ctx context.Context, key string) (*workload.Pod, error) {
			row, err := w.node.Pods.Get(ctx, key)
			return &row.Value, err
		},
	}

	if w.node.Endpoints != nil {
		s.Services = w.node.Endpoints.Watch
	}

	pods := w.types.Kind("", "Pod")
	s.AddSubresources(pods, w.types.Kind("", "Service"))
	if !w.runs.Pods {
		bare.RefuseStreams(w.registry, w.types)
	}
	if w.mode.IsBare() { // metrics come from an add-on
		return nil
	}

	w.types = append(w.types, metrics.Sources{
		Store: w.registry.Store,
		Pods:  pods,
		Nodes: w.types.Kind("", "Node"),
		Usage: w.node.Usage,

		Machines: w.measureMachines,
	}.Types()...)

	return nil
}

func (w *wiring) admitConnection(ctx context.Context, q *kube.Request, options *kube.Object) error {
	for _, admit := range w.connections {
		if err := admit(ctx, q, options); err != nil {
			return err
		}
	}
	return nil
}
