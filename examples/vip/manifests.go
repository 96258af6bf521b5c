package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// input is the manifests, which can be reloaded.
type input struct {
	*manifests.Input
	opt  options
	pool *service.Pool // nil without -pool
}

func newInput(opt options, stdin io.Reader, stderr io.Writer) (*input, error) {
	all, err := manifests.NewInput("vip", opt.paths, manifests.Kinds{
		"Service": manifests.As[clusterparts.Service], "EndpointSlice": manifests.As[clusterparts.EndpointSlice],
		"Pod": manifests.As[clusterparts.Pod], "Node": manifests.As[clusterparts.Node],
	}, stdin, stderr)
	if err != nil {
		return nil, err
	}

	in := &input{Input: all, opt: opt}
	if len(opt.pool.Prefixes)+len(opt.pool.Ranges) > 0 {
		opt.pool.Seed = 1
		in.pool, err = service.NewPool(opt.pool)
	}

	return in, err
}

// faultsError returns an error if any manifest had a fault.
func (in *input) faultsError() error {
	if in.Faults() == 0 {
		return nil
	}
	return fmt.Errorf("faults in the manifests: %d; the valid objects were used", in.Faults())
}

// loadTracker reads the manifests into a new tracker. It reports invalid objects on stderr and skips them.
func (in *input) loadTracker(ctx context.Context) (*service.Tracker, error) {
	// An unreadable file must not remove rules that an earlier vip left.
	all, err := in.Read(ctx, in.opt.proxy.OnClose == proxy.Keep)
	if err != nil {
		return nil, err
	}

	// If the manifests have nodes, pods on unknown nodes are omitted, as in Kubernetes.
	keys := slices.Sorted(maps.Keys(all))
	nodes := slices.ContainsFunc(keys, func(key string) bool { return strings.HasPrefix(key, "Node ") })

	// A query may ask about any node.
	if node := in.opt.proxy.Node; nodes && in.opt.query == "" && node != "" && !slices.Contains(keys, "Node "+node) {
		in.Say("-node: there is no Node %q in the manifests", node)
	}

	tracker, err := service.NewTracker(service.TrackerConfig{NeedNode: nodes})
	if err != nil {
		return nil, err
	}

	var services []clusterparts.Service
	for _, key := range keys {
		switch v := all[key].(type) {
		case clusterparts.Service:
			services = append(services, v)
		case clusterparts.EndpointSlice:
			err = errors.Join(err, tracker.SetSlice(v))
		case clusterparts.Pod:
			err = errors.Join(err, tracker.SetPod(v))
			in.warnOfUnread(key, v.Unread)
		case clusterparts.Node:
			err = errors.Join(err, tracker.SetNode(v))
			in.warnOfUnread(key, v.Unread)
		}
	}

	if len(services) == 0 {
		in.Say("there is no Service in the manifests")
	}
	if in.pool != nil {
		in.assignVIPs(services)
	}

	for _, s := range services {
		err = errors.Join(err, tracker.SetService(s))
	}

	if err != nil {
		in.Fault(err)
	}

	return tracker, tracker.Sync(0)
}

func (in *input) warnOfUnread(object string, unread []string) {
	if len(unread) > 0 {
		in.Say("%s is used without: %s", object, strings.Join(unread, "; "))
	}
}

// assignVIPs allocates missing addresses to services, which must be sorted by name. The result is deterministic, and a
// service keeps its addresses across reloads.
func (in *input) assignVIPs(services []clusterparts.Service) {
	there := map[string]bool{}
	for _, s := range services {
		there[s.Key()] = len(s.VIPs) == 0
	}

	for _, c := range in.pool.Snapshot() {
		if !there[c.Owner] {
			in.pool.Free(c.Owner)
		}
	}

	for _, s := range services {
		for _, a := range s.VIPs {
			// Two services may share an address with different ports. A real conflict is reported when they are served.
			err := in.pool.TakeAddr(s.Key(), a)
			if err != nil && !errors.Is(err, service.ErrOutside) && !errors.Is(err, service.ErrTaken) {
				in.Fault(fmt.Errorf("service %s: %w", s.Key(), err))
			}
		}
	}

	for i := range services {
		s := &services[i]
		if s.Headless || s.ExternalName != "" {
			continue
		}

		vips, err := in.completeVIPs(s)
		if err != nil {
			in.Fault(fmt.Errorf("service %s: %w", s.Key(), err))
			continue
		}

		s.VIPs = vips
	}
}

// completeVIPs returns a service's addresses, with one added for each family that is missing.
func (in *input) completeVIPs(s *clusterparts.Service) ([]netip.Addr, error) {
	vips := slices.Clone(s.VIPs)
	for i, ipv6 := range in.wantedFamilies(s) {
		if slices.ContainsFunc(vips, func(a netip.Addr) bool { return a.Is6() == ipv6 }) {
			continue
		}

		a, err := in.pool.TakeFamily(s.Key(), ipv6)
		switch {
		case err == nil:
			vips = append(vips, a)
		case i == 0 || s.FamilyPolicy != clusterparts.PreferDualStack ||
			!errors.Is(err, service.ErrExhausted) && !errors.Is(err, service.ErrOutside):
			return nil, err
		}
	}

	return vips, nil
}

// wantedFamilies returns a service's families (true is IPv6), the primary one first.
func (in *input) wantedFamilies(s *clusterparts.Service) []bool {
	first := in.pool.Ranges("")[0].Prefix.Addr().Is6()
	if len(s.VIPs) > 0 {
		first = s.VIPs[0].Is6()
	} else if len(s.Families) > 0 {
		first = s.Families[0] == clusterparts.IPv6
	}

	if s.FamilyPolicy == clusterparts.RequireDualStack || s.FamilyPolicy == clusterparts.PreferDualStack {
		return []bool{first, !first}
	}

	return []bool{first}
}
