// Package ipam allocates virtual IPs, node ports and the nodes' prefixes, in the transaction that stores their owner.
// Each has a key of its own, so any node can allocate, nothing waits for a leader, and nothing can leak.
package ipam

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

var nodePorts = [2]uint16{30000, 32767}

// DefaultPodPorts are the first and the last port that a node gives to pods. They lie below the node ports, and below
// the ephemeral ports of Linux, macOS and Windows.
var DefaultPodPorts = [2]uint16{20000, 29999}

// HasNodePorts reports whether a range of ports overlaps with the node ports.
func HasNodePorts(ports [2]uint16) bool { return ports[0] <= nodePorts[1] && nodePorts[0] <= ports[1] }

// claimAddresses stores the claims that propose takes from a pool, which starts out without the claims of others. A
// proposal that meets a stored claim is withdrawn, and the pool learns of that claim.
func claimAddresses(
	tx *raftstore.Tx, pool *service.Pool, propose func() (claims []service.Claim, withdraw func(), err error),
) error {
	learn := func(kv raftstore.KV) {
		if c := new(service.Claim); json.Unmarshal(kv.Value, c) == nil {
			_ = pool.SetClaim(*c) // it refuses those of other pools
		}
	}

	// Reading all claims conflicts with every other allocation, so it is for a range that is nearly full: at 90 %, one
	// allocation in 850 needs it.
	const guesses = 64
	for try := 0; try <= guesses; try++ {
		if try == guesses {
			for kv := range tx.Range(raftstore.Range{Prefix: schema.Addresses}) {
				learn(kv)
			}
		}

		claims, withdraw, err := propose()
		if err != nil {
			return err
		}

		var taken []raftstore.KV
		for _, c := range claims {
			if kv, err := tx.Get(schema.Addresses + c.Key()); err == nil {
				taken = append(taken, kv)
			}
		}

		if len(taken) == 0 {
			for _, c := range claims {
				data, _ := json.Marshal(c) // it has only plain fields
				tx.Put(schema.Addresses+c.Key(), data)
			}
			return nil
		}

		withdraw()
		for _, kv := range taken {
			learn(kv)
		}
	}

	return fmt.Errorf("cluster: a claim under %s cannot be read: %w", schema.Addresses, service.ErrTaken)
}

// AdmitService returns the Admit of the table of services, which takes their virtual IPs from the ranges.
func AdmitService(
	ranges []netip.Prefix,
) func(*raftstore.Tx, string, *clusterparts.Service, *clusterparts.Service) error {
	return func(tx *raftstore.Tx, key string, old, s *clusterparts.Service) error {
		var held, kept []service.Claim
		if old != nil {
			held = service.ServiceClaims(*old)
		}

		if s != nil {
			if err := allocateService(tx, ranges, key, old, s); err != nil {
				return err
			}
			kept = service.ServiceClaims(*s)
		}

		for _, c := range held {
			if !slices.Contains(kept, c) {
				tx.Delete(schema.Addresses + c.Key())
			}
		}

		return nil
	}
}

func allocateService(tx *raftstore.Tx, ranges []netip.Prefix, key string, old, s *clusterparts.Service) error {
	if err := validation.NameFromKey("Service", key, &s.Namespace, &s.Name); err != nil {
		return err
	}

	pool, err := service.NewPool(service.PoolConfig{Prefixes: ranges, Ports: nodePorts})
	if err != nil {
		return err
	}

	allocator, wanted := service.Allocator{ClusterIPs: pool}, *s
	allocate := func() (*service.Allocation, error) { return allocator.Create(wanted) }
	if old != nil {
		for _, c := range service.ServiceClaims(*old) {
			_ = pool.SetClaim(c) // one of an earlier range stays as it is
		}
		allocate = func() (*service.Allocation, error) { return allocator.Update(*old, wanted) }
	}

	return claimAddresses(tx, pool, func() ([]service.Claim, func(), error) {
		a, err := allocate()
		if err != nil {
			return nil, nil, err
		}

		endsBalancing := old != nil && a.Service.EffectiveType() != clusterparts.TypeLoadBalancer &&
			slices.Equal(old.LoadBalancerIPs, wanted.LoadBalancerIPs)

		*s = a.Service
		if len(wanted.LoadBalancerIPs) > 0 && !endsBalancing {
			// Without the addon loadbalancer nobody else would set them.
			s.LoadBalancerIPs = wanted.LoadBalancerIPs
		}

		return a.Taken, a.Rollback, s.Validate()
	})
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

		var c service.Claim
		err = claimAddresses(tx, pool, func() (_ []service.Claim, _ func(), err error) {
			c.Owner = node
			c.Prefix, err = pool.TakePrefix(node)
			return []service.Claim{c}, func() { pool.FreeClaim(c) }, err
		})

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
