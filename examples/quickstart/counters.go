package main

import (
	"context"
	"errors"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
)

// describeKeptRules describes the rules that survived a restart.
func describeKeptRules(rules string) string {
	if rules == "" {
		return "the proxy is on another node"
	}
	return "each of its " + plural(strings.Count(rules, "\n"), "rule") + " stayed where it was"
}

// reportCounters prints the counters of a node's data plane.
func (s *story) reportCounters(ctx context.Context, n *cluster.Node) error {
	if n.Proxy == nil || s.testbed.ports != nil { // with one address, the clients do not go through the proxy
		return nil
	}

	all, err := n.Proxy.Counters(ctx)
	if err != nil {
		return err
	}

	var through uint64
	for _, c := range all {
		if c.Addr == s.vip {
			through += c.Connections
		}
	}

	if n.Enforcer == nil {
		if through == 0 {
			return errors.New("the proxy has carried nothing")
		}
		s.printf("the proxy on %s has carried %s", n.Name(), plural(int(through), "connection"))
		return nil
	}

	c, err := n.Enforcer.Counters(ctx)
	if err != nil {
		return err
	}

	s.printf("the kernel of %s: %s to %v, policy let in %d and dropped %d packets",
		n.Name(), plural(int(through), "connection"), s.vip,
		c.Ingress.Allowed.Packets, c.Ingress.Denied.Packets)
	s.dropped += c.Ingress.Denied.Packets
	return nil
}

// hasDroppedPackets reports whether the policy has dropped a packet in any node's kernel.
func (s *story) hasDroppedPackets(ctx context.Context) bool {
	for _, n := range s.nodes {
		if n.Enforcer == nil {
			continue
		}
		if c, err := n.Enforcer.Counters(ctx); err == nil && c.Ingress.Denied.Packets > 0 {
			return true
		}
	}

	return false
}
