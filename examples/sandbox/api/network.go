package api

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Three policies judge a sandbox's connection, and the first with a matching rule decides:
//
//  1. The fence denies the cluster and the closed networks. It judges addresses, so no name leads there either.
//  2. The sandbox's allow list accepts.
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
	for {
		rev, err := s.node.Store.Update(ctx, func(tx *raftstore.Tx) error { return s.isolateTx(tx, closed) })
		if err == nil {
			return s.node.WaitRevision(ctx, rev)
		}
		if errors.As(err, new(*clusterparts.FieldError)) {
			return fmt.Errorf("isolating the sandboxes: %w", err)
		}

		s.log.Warn("the sandboxes are not isolated yet", "error", err)
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (s *Service) isolateTx(tx *raftstore.Tx, closed []netip.Prefix) error {
	if err := s.node.ClusterPolicies.PutTx(tx, namespace, s.fence(closed)); err != nil {
		return err
	}

	return s.node.Policies.PutTx(tx, namespace+"/deny", netpolicy.NetworkPolicy{
		PodSelector: selector(""),
		Types:       []netpolicy.Direction{netpolicy.Ingress, netpolicy.Egress},
	})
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
		Tier:        netpolicy.Admin,
		Priority:    fencePriority,
		Subject:     netpolicy.ClusterPeer{Namespaces: selector("kubernetes.io/metadata.name=" + namespace)},
		RestrictDNS: true,
		Egress: []netpolicy.ClusterRule{
			{Action: netpolicy.Accept, Peers: []netpolicy.ClusterPeer{resolver}, Ports: dns},
			{Action: netpolicy.Deny, Peers: denied},
		},
	}
}

// allowTx gives a pod its allow list. The policy has no subject, so it applies to the pod that owns it.
func (s *Service) allowTx(tx *raftstore.Tx, pod workload.Pod, allow []string) error {
	peers, err := parseAllowList(allow)
	if err != nil || len(peers) == 0 {
		return err
	}

	err = s.node.ClusterPolicies.PutTx(tx, namespace+"-"+pod.Name, netpolicy.ClusterPolicy{
		Owner:    pod.OwnerKey(),
		Tier:     netpolicy.Admin,
		Priority: allowPriority,
		Egress:   []netpolicy.ClusterRule{{Action: netpolicy.Accept, Peers: peers}},
	})
	if field, isInvalid := errors.AsType[*clusterparts.FieldError](err); isInvalid {
		return invalid("allow", "%s", field.Reason)
	}

	return err
}

// parseAllowList leaves the syntax of names to the policy's validation.
func parseAllowList(allow []string) (peers []netpolicy.ClusterPeer, _ error) {
	if len(allow) > maxListed {
		return nil, invalid("allow", "has %d entries; must have at most %d", len(allow), maxListed)
	}

	for _, entry := range allow {
		if network, err := netip.ParsePrefix(entry); err == nil {
			peers = append(peers, netpolicy.ClusterPeer{Networks: []netip.Prefix{network.Masked()}})
			continue
		}
		if addr, err := netip.ParseAddr(entry); err == nil {
			return nil, invalid("allow", "has an address; write it as %s", netip.PrefixFrom(addr, addr.BitLen()))
		}

		// Such names would let a sandbox list the cluster's services.
		name := strings.ToLower(strings.TrimSuffix(entry, "."))
		if strings.HasSuffix(name, ".local") || strings.HasSuffix(name, ".arpa") {
			return nil, invalid("allow", "has %.80q; must have no name in .local or .arpa", entry)
		}

		peers = append(peers, netpolicy.ClusterPeer{DomainNames: []string{name}})
	}

	return peers, nil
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
