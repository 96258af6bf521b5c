package ingress

import (
	"context"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

// Whoever may write an EndpointSlice could name the pod or the service of another namespace in it. A network policy
// that admits the gateways would then admit these requests too, so the gateways leave such endpoints out.

// suspectService is a service whose hand-written endpoints have addresses of pods or services.
type suspectService struct {
	written clusterparts.Service // with all its endpoints
	foreign []netip.Addr         // those that are left out, sorted
}

func isHandWritten(s *clusterparts.EndpointSlice) bool { return s.ManagedBy != service.ManagedBy }

// listInnerAddrs returns the hand-written addresses of a service that are in the ranges of pods or services, sorted.
func (f *feeder) listInnerAddrs(s *clusterparts.Service) (inner []netip.Addr) {
	if slices.Contains(f.Boundary.TrustedNamespaces, s.Namespace) {
		return nil
	}

	for _, slice := range s.Slices {
		if !isHandWritten(slice) {
			continue
		}

		for _, e := range slice.Endpoints {
			if slices.ContainsFunc(f.innerRanges, func(p netip.Prefix) bool { return p.Contains(e.Addr.Unmap()) }) {
				inner = append(inner, e.Addr.Unmap())
			}
		}
	}

	slices.SortFunc(inner, netip.Addr.Compare)
	return slices.Compact(inner)
}

// listOwnAddrs returns the addresses of the pods and services of a namespace. After an error it has fewer. It needs mu.
func (f *feeder) listOwnAddrs(namespace string) map[netip.Addr]bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute) // the read is local
	defer cancel()

	var addrs []netip.Addr
	pods := raftstore.Range{Prefix: f.node.Pods.Prefix() + namespace + "/"}
	for kv, err := range f.node.Store.Range(ctx, pods, raftstore.Local()) {
		var p workload.Pod
		if err == nil && json.Unmarshal(kv.Value, &p) == nil && !p.Finished() {
			addrs = append(addrs, p.Status.Addrs...)
		}
	}

	for _, s := range f.services {
		if s.Namespace == namespace {
			addrs = append(addrs, s.VIPs...)
		}
	}

	own := make(map[netip.Addr]bool, len(addrs))
	for _, addr := range addrs {
		own[addr] = true
	}

	return own
}

// listForeignAddrs returns those of a service's inner addresses that its namespace does not have. It needs mu.
func (f *feeder) listForeignAddrs(namespace string, inner []netip.Addr) []netip.Addr {
	own := f.listOwnAddrs(namespace)
	return slices.DeleteFunc(inner, func(addr netip.Addr) bool { return own[addr] })
}

// confineEndpoints returns a service without the hand-written endpoints in other namespaces. It needs mu.
func (f *feeder) confineEndpoints(s clusterparts.Service) clusterparts.Service {
	before := f.suspects[s.Key()].foreign
	delete(f.suspects, s.Key())

	var foreign []netip.Addr
	if inner := f.listInnerAddrs(&s); inner != nil {
		foreign = f.listForeignAddrs(s.Namespace, inner)
		f.suspects[s.Key()] = suspectService{s, foreign}
	}

	f.isDirty = f.isDirty || !slices.Equal(before, foreign) // the statuses name them
	if len(foreign) == 0 {
		return s
	}

	s.Slices = slices.Clone(s.Slices)
	for i, slice := range s.Slices {
		if isHandWritten(slice) {
			s.Slices[i] = new(*slice)
			s.Slices[i].Endpoints = slices.DeleteFunc(slices.Clone(slice.Endpoints),
				func(e clusterparts.Endpoint) bool {
					return slices.Contains(foreign, e.Addr.Unmap())
				})
		}
	}

	return s
}

// recheckEndpoints notices an address that has passed to another pod, for the services that routes may lead to. It
// needs mu.
func (f *feeder) recheckEndpoints() {
	hasHooks := f.options.ExtendRoute != nil || f.options.ExtendSpec != nil
	for key, suspect := range maps.Clone(f.suspects) {
		if !hasHooks && !f.exporter.mayRead("Service/"+key) {
			continue
		}

		s := suspect.written
		if !slices.Equal(suspect.foreign, f.listForeignAddrs(s.Namespace, f.listInnerAddrs(&s))) {
			_ = f.serveService(s) // the gateway has taken it before
		}
	}
}
