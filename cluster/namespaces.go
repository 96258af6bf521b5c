package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// resolverAddr returns where pods find their node's DNS server, in the family of an address. It is the same on all nodes, so it is
// known before the node has prefixes, and stays when the machine's address changes.
func resolverAddr(family netip.Addr) netip.Addr {
	if family.Is4() {
		return netip.MustParseAddr("169.254.53.53")
	}
	return netip.MustParseAddr("fd8c:7a31:5e0b::53") // a link-local one would need a zone
}

// useKernelDataPlanes changes the default parts for Namespaces mode, before Tune sees them. The rules outlive the node's program,
// as pods may.
func (p *Parts) useKernelDataPlanes(c *Config, log *slog.Logger) {
	network := &c.PodNetwork
	p.Proxy.Mode, p.Proxy.NetNS, p.Proxy.OnClose = proxy.NFTables, network.NetNS, proxy.Keep
	p.Proxy.VIPs = append(p.Proxy.VIPs, network.Services...)
	p.Enforcer = &netpolicy.Config{Node: c.Name, NetNS: network.NetNS, OnClose: netpolicy.Keep, Logger: log}
	p.Forward = &dns.ForwardConfig{ResolvConf: "/etc/resolv.conf", Network: unlessSystem(network.Network), Logger: log}
	for _, pods := range network.Pods {
		p.Proxy.Inside, p.DNS.Recursion = append(p.Proxy.Inside, pods), append(p.DNS.Recursion, pods)
		// No pod has the first address. It tells the Enforcer which families to check the machine for, until it gets the node's prefixes.
		p.Enforcer.PodPrefixes = append(p.Enforcer.PodPrefixes, netip.PrefixFrom(pods.Addr(), pods.Addr().BitLen()))
		p.DNS.Listen = append(p.DNS.Listen, netip.AddrPortFrom(resolverAddr(pods.Addr()), 53).String())
	}
}

// openNamespaces runs after the store is open, and before policy, proxy and DNS are. It sets n.namespaces in Namespaces mode.
func (n *Node) openNamespaces() error {
	if n.cfg.PodNetwork.Mode != Namespaces || n.Store == nil {
		return nil
	}
	p, err := openPodNamespaces(&n.cfg.PodNetwork, n.cfg.Name, n.addr.Addr().WithZone(""), n.log)
	if err == nil {
		n.namespaces, n.closers = p, append(n.closers, n.closeNamespaces)
		err = n.writeResolvConf()
	}
	if err != nil {
		return fmt.Errorf("cluster: PodNetwork.Mode Namespaces: %w", err)
	}
	return nil
}

// closeNamespaces leaves the kernel as it is, unless no node has ever got as far as to use it.
func (n *Node) closeNamespaces() error {
	unused, err := n.namespaces.closeSockets()
	if unused {
		err = errors.Join(err, n.removeKernelState())
	}
	return err
}

func (n *Node) resolvConfPath() string { return filepath.Join(n.cfg.Dir, "resolv.conf") }

// writeResolvConf writes the file that sends pods to the node's DNS server, or removes it if they cannot reach one on port 53.
func (n *Node) writeResolvConf() error {
	var text strings.Builder
	for _, server := range n.podResolvers() {
		fmt.Fprintln(&text, "nameserver", server)
	}
	if text.Len() == 0 {
		if n.parts.DNS != nil && n.cfg.Run != nil {
			n.log.Warn("pods get no resolv.conf: the DNS server is not on port 53 of an address that they reach", "listen", n.parts.DNS.Listen)
		}
		return n.removeResolvConf()
	}
	origin := strings.TrimSuffix(n.parts.Zone.Origin, ".")
	fmt.Fprintf(&text, "search svc.%s %s\noptions ndots:5\n", origin, origin)
	if old, _ := os.ReadFile(n.resolvConfPath()); string(old) == text.String() {
		return nil
	}
	if err := os.MkdirAll(n.cfg.Dir, 0o755); err != nil {
		return err
	}
	return os.WriteFile(n.resolvConfPath(), []byte(text.String()), 0o644) // in place, since running pods have it mounted
}

func (n *Node) podResolvers() (servers []netip.Addr) {
	if n.parts.DNS == nil {
		return nil
	}
	for _, listen := range n.parts.DNS.Listen {
		at, _ := netip.ParseAddrPort(listen)
		for _, pods := range n.cfg.PodNetwork.Pods {
			switch addr, sameFamily := at.Addr(), at.Addr().Is4() == pods.Addr().Is4(); {
			case listen == ":53" || at.Port() == 53 && sameFamily && addr.IsUnspecified():
				servers = append(servers, resolverAddr(pods.Addr()))
			case at.Port() == 53 && sameFamily && !addr.IsLoopback():
				servers = append(servers, addr)
			}
		}
	}
	return servers
}

func (n *Node) removeResolvConf() error {
	if err := os.Remove(n.resolvConfPath()); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// removeKernelState is called by Leave after Close. Forwarding stays on, since other programs may have come to rely on it.
func (n *Node) removeKernelState() error {
	if err := errors.Join(removePodNetwork(n.cfg.PodNetwork.NetNS, &n.parts), n.removeResolvConf()); err != nil {
		return fmt.Errorf("cluster: removing the pod network: %w", err)
	}
	return nil
}
