package api

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Three policies judge a sandbox's connection, and the first with a matching rule decides:
//
//  1. The fence denies the cluster and the closed networks. It judges addresses, so no name leads there either.
//  2. The sandbox's allow list accepts: see allow.go.
//  3. A NetworkPolicy denies the rest, also all that comes in. Expose makes an exception for the gateways.
const (
	fencePriority = 10
	allowPriority = 100

	maxListed = 25 // the most networks or names in one peer of a policy
)

// PrivateNetworks returns the ranges in which the other machines of a site usually are.
func PrivateNetworks() []netip.Prefix {
	return prefixes("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")
}

// localNetworks are link-local, loopback, multicast and broadcast. A cloud's metadata service is link-local.
var localNetworks = prefixes("169.254.0.0/16", "fe80::/10", "0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/3", "ff00::/8")

// ValidateClosed checks the argument of [Service.Isolate].
func ValidateClosed(closed []netip.Prefix) error {
	isInvalid := func(p netip.Prefix) bool { return !p.IsValid() }
	if len(closed) > maxListed || slices.ContainsFunc(closed, isInvalid) {
		return fmt.Errorf("closed: must be at most %d networks, such as 10.0.0.0/8", maxListed)
	}
	return nil
}

// Isolate cuts all sandboxes off, and returns when each node enforces that. It keeps trying while the cluster cannot
// write. closed are further networks that no allow list opens.
func (s *Service) Isolate(ctx context.Context, closed []netip.Prefix) error {
	isolate := func(tx *raftstore.Tx) error { return s.isolateTx(tx, closed) }
	rev, err := s.keepTrying(ctx, "isolating the sandboxes", isolate)
	if err != nil {
		return err
	}

	return s.node.WaitRevision(ctx, rev)
}

// KeepIsolated puts back a policy of [Service.Isolate] that somebody deletes, until ctx ends or the store stops. It
// leaves a changed one alone, since servers with different settings would otherwise undo each other's.
func (s *Service) KeepIsolated(ctx context.Context, closed []netip.Prefix) {
	var watches sync.WaitGroup
	defer watches.Wait()

	for key, put := range s.policiesByKey(closed) {
		repair := func(tx *raftstore.Tx) error {
			if _, err := tx.Get(key); !errors.Is(err, raftstore.ErrNotFound) {
				return err
			}
			return put(tx)
		}

		watches.Go(func() {
			for event, err := range s.node.Store.Watch(ctx, raftstore.Range{From: key, To: key + "\x00"}) {
				if err == nil && (event.Op == clusterparts.Delete || event.Op == clusterparts.Synced) {
					_, err = s.keepTrying(ctx, "isolating the sandboxes again", repair)
				}
				if err != nil && ctx.Err() == nil {
					s.log.Error("a deleted policy may leave the sandboxes open", "key", key, "error", err)
				}
			}
		})
	}
}

// keepTrying repeats a transaction until it succeeds, unless what it writes is invalid.
func (s *Service) keepTrying(ctx context.Context, step string, write func(*raftstore.Tx) error) (uint64, error) {
	for {
		rev, err := s.node.Store.Update(ctx, write)
		if err == nil {
			return rev, nil
		}
		if errors.As(err, new(*clusterparts.FieldError)) {
			return 0, fmt.Errorf("%s: %w", step, err)
		}

		s.log.Warn("the sandbox service cannot write yet", "step", step, "error", err)
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

func (s *Service) isolateTx(tx *raftstore.Tx, closed []netip.Prefix) error {
	for _, put := range s.policiesByKey(closed) {
		if err := put(tx); err != nil {
			return err
		}
	}
	return nil
}

// policiesByKey returns a function that writes each of the policies that all sandboxes share, by its key in the store.
func (s *Service) policiesByKey(closed []netip.Prefix) map[string]func(*raftstore.Tx) error {
	const denyKey = namespace + "/deny"
	deny := netpolicy.NetworkPolicy{
		PodSelector: selector(""),
		Types:       []netpolicy.Direction{netpolicy.Ingress, netpolicy.Egress},
	}

	return map[string]func(*raftstore.Tx) error{
		s.node.ClusterPolicies.Prefix() + namespace: func(tx *raftstore.Tx) error {
			return s.node.ClusterPolicies.PutTx(tx, namespace, s.fence(closed))
		},
		s.node.Policies.Prefix() + denyKey: func(tx *raftstore.Tx) error {
			return s.node.Policies.PutTx(tx, denyKey, deny)
		},
	}
}

func (s *Service) fence(closed []netip.Prefix) netpolicy.ClusterPolicy {
	own := s.node.Config().PodNetwork
	denied := []netpolicy.ClusterPeer{
		{Nodes: selector("")},
		{Networks: slices.Concat(own.Pods, own.Services, localNetworks)},
	}
	if len(closed) > 0 {
		denied = append(denied, netpolicy.ClusterPeer{Networks: closed})
	}

	resolver := netpolicy.ClusterPeer{Networks: prefixes("169.254.53.53/32", "fd8c:7a31:5e0b::53/128")}
	dns := []netpolicy.Port{{Protocol: clusterparts.UDP, Port: 53}, {Protocol: clusterparts.TCP, Port: 53}}

	return netpolicy.ClusterPolicy{
		Annotations: clusterparts.Labels{netpolicy.AnnotationWholeNodes: "true"}, // not only their advertised addresses
		Tier:        netpolicy.Admin,
		Priority:    fencePriority,
		Subject:     netpolicy.ClusterPeer{Namespaces: selector("kubernetes.io/metadata.name=" + namespace)},
		RestrictDNS: true,
		PublicDNS:   true,
		Egress: []netpolicy.ClusterRule{
			{Action: netpolicy.Accept, Peers: []netpolicy.ClusterPeer{resolver}, Ports: dns},
			{Action: netpolicy.Deny, Peers: denied},
		},
	}
}

// findClosedEntries returns the entries of an allow list that lie wholly in a network that the fence denies.
func findClosedEntries(fence netpolicy.ClusterPolicy, allow []string) (closed []string) {
	var denied []netip.Prefix
	for _, rule := range fence.Egress {
		if rule.Action != netpolicy.Deny {
			continue
		}
		for _, peer := range rule.Peers {
			denied = append(denied, peer.Networks...)
		}
	}

	for _, entry := range allow {
		inner, err := netip.ParsePrefix(entry)
		covers := func(outer netip.Prefix) bool { return outer.Bits() <= inner.Bits() && outer.Overlaps(inner) }
		if err == nil && slices.ContainsFunc(denied, covers) {
			closed = append(closed, entry)
		}
	}

	return closed
}

func prefixes(constants ...string) (all []netip.Prefix) {
	for _, text := range constants {
		all = append(all, netip.MustParsePrefix(text))
	}
	return all
}

func selector(constant string) *clusterparts.Selector {
	s, err := clusterparts.ParseSelector(constant)
	if err != nil {
		panic(err)
	}
	return s
}
