package endpoints

import (
	"context"
	"fmt"

	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// sliceController is the name of Kubernetes' controller, by which clients tell the slices of a selector.
const sliceController = "endpointslice-controller.k8s.io"

// Sweeper deletes the copies of a selector's slices that a client has written, as a restore does. Their addresses are
// those of other pods by now, and would get the service's traffic. Kubernetes' controller deletes such slices too.
type Sweeper struct {
	Registry *registry.Registry
	Store    *raftstore.Store
	Services *kube.View
	// Written is the view of EndpointSlices before [Install], since a derived slice hides a written one of its name.
	Written kube.View
	Rows    state.Kind // of the written slices
}

// Run sweeps until ctx ends or something fails.
func (s Sweeper) Run(ctx context.Context) error {
	s.Written.Name = "written " + s.Written.Name
	return s.Registry.Repeat(ctx, func(ctx context.Context) ([]*kube.View, error) {
		written, err := s.Registry.List(ctx, &s.Written, "")
		if err != nil {
			return nil, fmt.Errorf("listing the written EndpointSlices: %w", err)
		}

		var copies []*kube.Entry
		for _, slice := range written {
			if isCopy(slice) {
				copies = append(copies, slice)
			}
		}
		if len(copies) == 0 {
			return []*kube.View{&s.Written}, nil
		}

		// A copy stays until its service has a selector.
		err = registry.ForEach(copies, func(slice *kube.Entry) error { return s.sweepCopy(ctx, slice) })
		return []*kube.View{&s.Written, s.Services}, err
	})
}

func isCopy(slice *kube.Entry) bool {
	return slice.Meta.Labels[discoveryv1.LabelManagedBy] == sliceController
}

func (s Sweeper) sweepCopy(ctx context.Context, slice *kube.Entry) error {
	name := kube.NameOf(slice.Meta)
	serviceName := kube.Name{Namespace: name.Namespace, Name: slice.Meta.Labels[discoveryv1.LabelServiceName]}
	service, err := s.Registry.Read(ctx, s.Services, serviceName)
	if err != nil {
		return fmt.Errorf("reading the service of the EndpointSlice %s: %w", name, err)
	}
	if service == nil || !hasSelector(service.Object()) {
		return nil
	}

	_, err = s.Store.Update(ctx, func(tx *raftstore.Tx) error {
		now, err := s.Written.Read(kube.TxReader{Tx: tx}, name)
		if err != nil || now == nil || now.Version != slice.Version {
			return err
		}
		return deleteWritten(tx, s.Rows, name)
	})
	if err != nil {
		return fmt.Errorf("deleting the EndpointSlice %s: %w", name, err)
	}
	return nil
}
