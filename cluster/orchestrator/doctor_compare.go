package orchestrator

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/doctor"
	"github.com/clusterparts/clusterparts/cluster/internal/base/ipam"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// A running node compares itself with the others for "doctor". The rows of nodes have their tunnels and addresses, also
// those of earlier versions. For the other settings, the node asks the servers.

const (
	comparisonAddonName = "shared_settings"
	comparisonTimeout   = 5 * time.Second
	maxSharedSettings   = 64 << 10 // bytes

	restartOneByOne = `Restart servers one at a time, and look at "status" in between.`
)

// sharedSettings has the settings that nodes should agree on and that their rows lack, by name, as JSON.
type sharedSettings map[string]string

func (s *settings) listShared(cfg cluster.Config, forWorker bool) sharedSettings {
	network := cfg.PodNetwork
	values := map[string]any{
		"network.pods":       network.Pods,
		"network.services":   network.Services,
		"network.mtu":        network.MTU,
		"network.masquerade": network.Masquerade,
	}

	if !forWorker {
		values["failover"] = cfg.Failover.String()
		values["network.hostPorts"] = cmp.Or(network.Ports, ipam.DefaultPodPorts)
		values["network.externalIPs"] = s.Network.ExternalIPs
		values["network.loadBalancers"] = s.Network.LoadBalancers
		values["network.loadBalancerRanges"] = s.Network.LoadBalancerRanges
		values["network.loadBalancersOnNodes"] = s.Network.LoadBalancersOnNodes
		values["gateway.service"] = s.Gateway.Service
		values["gateway.policyNamespace"] = s.Gateway.PolicyNamespace
		values["gateway.policyLabels"] = s.Gateway.PolicyLabels
		values["gateway.boundary"] = s.Gateway.Boundary
		values["gateway.workers"] = s.Gateway.Workers.selector
		values["gateway.loadBalancerWorkers"] = s.Gateway.LoadBalancerWorkers.selector
		values["containers.pushed"] = s.Containers.Pushed
	}

	shared := sharedSettings{}
	for name, value := range values {
		text, _ := json.Marshal(value) // plain fields
		shared[name] = string(text)
		if slices.Contains([]string{"null", "0", "[]"}, string(text)) {
			shared[name] = "unset"
		}
	}

	return shared
}

// comparisonAddon tells other nodes the shared settings. A worker gets only settings that it has been told anyway.
func (s *settings) comparisonAddon() cluster.Addon {
	open := func(node *cluster.Node) (cluster.Attachment, error) {
		answer := func(forWorker bool) func(context.Context, string, net.Conn) {
			return func(_ context.Context, _ string, c net.Conn) {
				_ = json.NewEncoder(c).Encode(s.listShared(node.Config(), forWorker)) // the other end reports a failure
			}
		}
		return cluster.Attachment{Serve: answer(false), ServeWorker: answer(true)}, nil
	}

	return cluster.Addon{Name: comparisonAddonName, Open: open}
}

// compareWithOthers needs no majority.
func (n *Node) compareWithOthers(ctx context.Context) []doctor.Finding {
	ctx, cancel := context.WithTimeout(ctx, comparisonTimeout)
	defer cancel()

	var own cluster.NodeInfo
	var others []cluster.NodeInfo
	for row, err := range n.Share.Nodes.All(ctx, raftstore.Local()) {
		switch {
		case err != nil:
			return []doctor.Finding{newFinding("cluster", doctor.Unchecked, "The other nodes are unknown: %v.", err)}
		case row.Key == n.Name():
			own = row.Value
		case row.Value.Status.State == state.Up:
			others = append(others, row.Value)
		}
	}

	if own.Status.State == "" {
		return []doctor.Finding{newFinding("cluster", doctor.Unchecked, "The node has not joined yet.")}
	}

	findings := append(compareRows(own, others), n.compareWithServers(ctx, others)...)
	if len(findings) == 0 {
		findings = append(findings, newFinding("cluster", doctor.OK, "The settings agree with the other nodes'."))
	}

	return findings
}

func (n *Node) compareWithServers(ctx context.Context, others []cluster.NodeInfo) []doctor.Finding {
	if n.IsWorker() {
		return n.compareWithServer(ctx, "")
	}

	found := make([][]doctor.Finding, len(others))
	var asking sync.WaitGroup
	for i, other := range others {
		if !other.Status.Worker {
			asking.Go(func() { found[i] = n.compareWithServer(ctx, other.Name) })
		}
	}

	asking.Wait()
	return slices.Concat(found...)
}

// compareWithServer takes "" for a worker's server.
func (n *Node) compareWithServer(ctx context.Context, server string) (findings []doctor.Finding) {
	theirs, err := n.fetchSharedSettings(ctx, server)

	advice := "Give all servers the same value. " + restartOneByOne
	if n.IsWorker() {
		server = cmp.Or(n.Stats().Worker.Server, "its server")
		advice = "A worker follows its servers, unless its own file has the setting or its link has a smaller MTU."
	}

	if err != nil && (ctx.Err() != nil || isUnreachable(err)) {
		finding := newFinding("cluster", doctor.Problem, "The node gets no answer from %s: %v.", server, err)
		finding.Advice = fmt.Sprintf(`Run "%s doctor" there.`, n.program.Name)
		return append(findings, finding)
	}

	if err != nil {
		return append(findings, newFinding("cluster", doctor.Unchecked,
			"Some settings were not compared with %s: %v.", server, err))
	}

	own := n.settings.listShared(n.Config(), n.IsWorker())
	for _, name := range slices.Sorted(maps.Keys(own)) {
		value, isKnown := theirs[name]
		if !isKnown || value == own[name] {
			continue
		}

		finding := newFinding("cluster", doctor.Warning, "%s is %s on %s, and %s on %s.",
			name, own[name], n.Name(), value, server)
		if !n.IsWorker() && (name == "network.pods" || name == "network.services") {
			finding.Severity = doctor.Problem
		}

		finding.Advice = advice
		findings = append(findings, finding)
	}

	return findings
}

func isUnreachable(err error) bool {
	failure, isOfNetwork := errors.AsType[*net.OpError](err)
	return errors.Is(err, context.DeadlineExceeded) || isOfNetwork && (failure.Op == "dial" || failure.Timeout())
}

func (n *Node) fetchSharedSettings(ctx context.Context, server string) (shared sharedSettings, err error) {
	c, err := n.DialAddon(ctx, server, comparisonAddonName)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()

	err = json.NewDecoder(io.LimitReader(c, maxSharedSettings)).Decode(&shared)
	return shared, err
}

// A mismatch is a difference between this node and another. Its text lacks the other node's name, which ends it.
type mismatch struct {
	severity     doctor.Severity
	text, advice string
}

// compareRows returns one finding for all nodes that differ in the same way.
func compareRows(own cluster.NodeInfo, others []cluster.NodeInfo) (findings []doctor.Finding) {
	nodes := map[mismatch][]string{}
	for _, other := range others {
		if m := cmp.Or(compareTunnels(own, other), compareFamilies(own, other)); m != (mismatch{}) {
			nodes[m] = append(nodes[m], other.Name)
		}
	}

	for m, names := range nodes {
		finding := newFinding("cluster", m.severity, "%s %s.", m.text, formatNodeNames(names))
		finding.Advice = m.advice
		findings = append(findings, finding)
	}

	slices.SortFunc(findings, func(a, b doctor.Finding) int { return cmp.Compare(a.Text, b.Text) })
	return findings
}

func formatNodeNames(names []string) string {
	const most = 8
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}

func compareTunnels(own, other cluster.NodeInfo) mismatch {
	a, b := own.Status, other.Status
	differ := func(severity doctor.Severity, setting string, ours, theirs any) mismatch {
		advice := "Give all servers the same network.wireguard.enabled, network.vxlan and network.vxlanPort. "
		if missesWireGuard(a, b) || missesWireGuard(b, a) {
			advice = "Remove network.vxlan and network.vxlanPort from the worker's file, and restart the worker: " +
				"it then takes WireGuard, if all servers have that. "
		} else if a.Worker || b.Worker {
			advice = "Give all servers the tunnel that the cluster is to have. A worker follows them, unless its own " +
				"file has network.vxlan, network.vxlanPort or network.wireguard. "
		}

		text := fmt.Sprintf("%s is %v on %s, and %v on", setting, ours, own.Name, theirs)
		return mismatch{severity, text, advice + "A node behind NAT needs WireGuard. " + restartOneByOne}
	}

	// Nodes that differ in VXLAN may still have routes to each other.
	switch {
	case (a.Tunnel == "") != (b.Tunnel == ""):
		return differ(doctor.Problem, "network.wireguard.enabled", a.Tunnel != "", b.Tunnel != "")
	case a.VXLAN.Mode != b.VXLAN.Mode:
		return differ(doctor.Warning, "network.vxlan", cmp.Or(a.VXLAN.Mode, "unset"), cmp.Or(b.VXLAN.Mode, "unset"))
	case a.VXLAN.Port != b.VXLAN.Port:
		return differ(doctor.Warning, "network.vxlanPort", a.VXLAN.Port, b.VXLAN.Port)
	}

	return mismatch{}
}

func missesWireGuard(node, other state.NodeStatus) bool {
	return node.Worker && node.VXLAN.Mode != "" && other.Tunnel != ""
}

// compareFamilies is for nodes with the same tunnel.
func compareFamilies(own, other cluster.NodeInfo) mismatch {
	const page = "See cluster/orchestrator/docs/configuration.md#enable-ipv6-or-dual-stack."
	a, b := own.Status, other.Status
	areBothIn := func(addr netip.Addr) bool { return hasFamilyOf(a.Addrs, addr) && hasFamilyOf(b.Addrs, addr) }

	switch {
	case a.Tunnel != "": // it may lead through an endpoint, or through a server
		return mismatch{}
	case !slices.ContainsFunc(a.Addrs, areBothIn):
		text := own.Name + " has no IP family in common with"
		return mismatch{doctor.Problem, text, "Give all machines an address of one family. " + page}
	case a.VXLAN.Mode != "":
		return mismatch{}
	}

	for _, prefix := range b.Prefixes {
		if areBothIn(prefix.Addr()) {
			continue
		}

		family, lacking := "IPv4", "on"
		if prefix.Addr().Is6() {
			family = "IPv6"
		}
		if !hasFamilyOf(a.Addrs, prefix.Addr()) {
			lacking = "on " + own.Name + ", so such packets do not reach"
		}

		return mismatch{
			doctor.Problem,
			fmt.Sprintf("network.pods has %s, but there is no tunnel, and no %[1]s address %s", family, lacking),
			fmt.Sprintf("The machines need %s addresses, or a tunnel: open UDP port 4789 between them, and set "+
				"network.vxlan to CrossSubnet on all servers. Or take the range back. %s", family, page),
		}
	}

	return mismatch{}
}

func hasFamilyOf(addrs []netip.Addr, like netip.Addr) bool {
	return slices.ContainsFunc(addrs, func(addr netip.Addr) bool { return addr.Is4() == like.Is4() })
}
