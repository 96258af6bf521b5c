// Package ipam allocates virtual IPs, node ports and the nodes' prefixes, in the transaction that stores their owner.
// Each has a key of its own, so any node can allocate, nothing waits for a leader, and nothing can leak.
package ipam

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/claimstore"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

// NodePorts are the first and the last node port.
var NodePorts = [2]uint16{30000, 32767}

// DefaultPodPorts are the first and the last port that a node gives to pods. They lie below the node ports, and below
// the ephemeral ports of Linux, macOS and Windows.
var DefaultPodPorts = [2]uint16{20000, 29999}

// HasNodePorts reports whether a range of ports overlaps with the node ports.
func HasNodePorts(ports [2]uint16) bool { return ports[0] <= NodePorts[1] && NodePorts[0] <= ports[1] }

var claims = claimstore.Claims{Prefix: schema.Addresses}

// AdmitService returns the Admit of the table of services, which takes their virtual IPs from the ranges.
func AdmitService(
	ranges []netip.Prefix,
) func(*raftstore.Tx, string, *clusterparts.Service, *clusterparts.Service) error {
	cfg := service.PoolConfig{Prefixes: ranges, Ports: NodePorts}

	return func(tx *raftstore.Tx, key string, old, s *clusterparts.Service) error {
		if s == nil {
			return claims.AdmitService(tx, cfg, key, old, nil)
		}

		wanted := s.LoadBalancerIPs
		if err := claims.AdmitService(tx, cfg, key, old, s); err != nil {
			return err
		}

		endsBalancing := old != nil && s.EffectiveType() != clusterparts.TypeLoadBalancer &&
			slices.Equal(old.LoadBalancerIPs, wanted)
		if len(wanted) > 0 && !endsBalancing {
			// Without the addon loadbalancer nobody else would set them.
			s.LoadBalancerIPs = wanted
		}

		if len(s.LoadBalancerIPs) > 0 && ExceedsPorts(s, readGivenPorts(tx, key)) {
			s.LoadBalancerIPs = nil
		}

		return s.Validate()
	}
}

// AllocatePrefixes returns a node's prefix in each of the pod ranges. It keeps those that the node has.
func AllocatePrefixes(
	tx *raftstore.Tx, ranges []netip.Prefix, nodeBits int, node string, held []netip.Prefix,
) (prefixes []netip.Prefix, err error) {
	for _, podRange := range ranges {
		if i := slices.IndexFunc(held, podRange.Overlaps); i >= 0 {
			prefixes = append(prefixes, held[i])
			continue
		}

		pool, err := service.NewPool(service.PoolConfig{
			Prefixes:   []netip.Prefix{podRange},
			PrefixBits: podRange.Addr().BitLen() - nodeBits,
		})
		if err != nil {
			return nil, err
		}

		c, err := claims.Take(tx, pool, node, claimstore.ProposePrefix)
		if err != nil {
			return nil, fmt.Errorf("cluster: taking a prefix for the pods from %v: %w", podRange, err)
		}

		prefixes = append(prefixes, c.Prefix)
	}

	ReleasePrefixes(tx, slices.DeleteFunc(slices.Clone(held), func(p netip.Prefix) bool {
		return slices.Contains(prefixes, p)
	}))

	return prefixes, nil
}

// ReleasePrefixes frees the prefixes of a node.
func ReleasePrefixes(tx *raftstore.Tx, prefixes []netip.Prefix) {
	for _, p := range prefixes {
		tx.Delete(schema.Addresses + service.Claim{Prefix: p}.Key())
	}
}
