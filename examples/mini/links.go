package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/service"
)

// The parts do not connect pods. This file does, for machines on one link, with the program ip.

// enableForwarding must precede proxy.Open, which warns if the machine does not forward.
func enableForwarding() error {
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0); err != nil {
		return fmt.Errorf("turning forwarding on: %w", err)
	}
	return nil
}

// addGateway gives the machine the address at which its tasks reach it.
func addGateway(gateway netip.Addr) error {
	return runIP("addr replace %s/32 dev lo", gateway)
}

// addLink connects the machine to the network namespace of a process.
func addLink(pid int, spec taskSpec) error {
	return runIP(`link add task%[1]d up type veth peer name eth0 netns %[1]d
		route replace %[2]s dev task%[1]d src %[3]s`, pid, spec.Addr, spec.Gateway)
}

// configureOwnLink runs in the task's namespace.
func configureOwnLink(spec taskSpec) error {
	return runIP(`link set lo up
		link set eth0 up
		addr add %s/32 dev eth0
		route add default via %s dev eth0 onlink`, spec.Addr, spec.Gateway)
}

// route leads to the pod network of another node.
type route struct {
	to  netip.Prefix
	via netip.Addr
}

func (r route) Key() string { return r.to.String() }

func (n *node) followRoutes(ctx context.Context) error {
	nodes := glue.NetworkNodes(n.members.Watch)
	owner := func(c service.Claim) string { return c.Owner }
	routes := clusterparts.Join(n.prefixes.Watch, nodes, owner, n.routeTo)

	set := func(r route) error {
		n.changeRoute("route replace %s via %s", r.to, r.via)
		return nil
	}
	remove := func(to string) error {
		n.changeRoute("route flush exact %s", to)
		return nil
	}
	return clusterparts.Follow(ctx, nil, clusterparts.In(routes, set, remove))
}

func (n *node) routeTo(c service.Claim, owner *clusterparts.Node) (route, bool) {
	if owner == nil || owner.Name == n.name {
		return route{}, false
	}
	return route{to: c.Prefix, via: owner.Addrs[0]}, true
}

// changeRoute only logs a failure: another node's unreachable address must not stop this node.
func (n *node) changeRoute(format string, args ...any) {
	if err := runIP(format, args...); err != nil {
		n.log.Error("cannot change a route", "error", err)
	}
}

// runIP runs commands of ip, one on each line.
func runIP(format string, args ...any) error {
	commands := fmt.Sprintf(format, args...)
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(commands + "\n")

	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("running ip with %q: %w: %s", commands, err, out)
	}
	return nil
}
