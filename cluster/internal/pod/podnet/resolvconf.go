package podnet

import (
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// What the C libraries read of a resolv.conf.
const (
	maxNameservers   = 3
	maxSearchDomains = 32
	maxSearchBytes   = 2048
)

// UpstreamsOfResolved is the file in which systemd-resolved lists the servers behind its loopback address.
const UpstreamsOfResolved = "/run/systemd/resolve/resolv.conf"

// DNSOf returns a pod's resolv.conf, as the kubelet makes it. The result is zero for a pod that uses the machine's own
// file.
func (n *Network) DNSOf(p *workload.Pod) runner.DNS {
	if n.cfg.Mode != state.Namespaces && !n.cfg.DNS { // the node may lack the privileges to give a pod any other
		return runner.DNS{}
	}

	own := p.Resolver
	cluster := n.DNS(p.Namespace)
	hasNamespace := n.cfg.Mode == state.Namespaces && !p.HostNetwork
	hasAdditions := len(own.Servers)+len(own.Search)+len(own.Options) > 0
	wantsCluster := own.Cluster || !own.Machine && !p.HostNetwork

	var d runner.DNS
	switch {
	case own.Only:
	case wantsCluster && len(cluster.Servers) > 0:
		d = cluster
		d.Search = slices.Concat(cluster.Search, n.listMachineDomains())
	case hasAdditions || hasNamespace && own.Machine:
		d = n.readMachineDNS(hasNamespace)
	default:
		return d
	}

	if len(cluster.Search) > 0 {
		d.Domain = cluster.Search[0]
	}

	return addResolver(d, own)
}

// listMachineDomains returns the machine's search domains, if the node's DNS server answers for them. musl gives up at
// the first refusal, and tries these domains before a service's full name.
func (n *Network) listMachineDomains() []string {
	if !n.cfg.Forwards {
		return nil
	}
	return n.readMachineDNS(false).Search
}

// readMachineDNS returns the machine's settings. A pod with a namespace reaches no server on the machine's loopback, so
// it gets the servers behind such a one, or else the node's, which forwards.
func (n *Network) readMachineDNS(hasNamespace bool) runner.DNS {
	var first runner.DNS
	for i, path := range n.cfg.MachineResolvConfs {
		text, _ := os.ReadFile(path) // to the C library, a missing file is an empty one
		d := parseResolvConf(string(text))
		if hasNamespace {
			d.Servers = slices.DeleteFunc(d.Servers, func(a netip.Addr) bool {
				return a.IsLoopback() || a.Zone() != ""
			})
		}

		if i == 0 {
			first = d
		}

		first.Servers = d.Servers
		if len(d.Servers) > 0 || !hasNamespace {
			break
		}
	}

	switch {
	case len(first.Servers) > 0:
	case hasNamespace:
		first.Servers = n.resolvers
	default: // the C library's default
		first.Servers = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1})}
	}

	return first
}

func parseResolvConf(text string) (d runner.DNS) {
	for line := range strings.Lines(text) {
		if comment := strings.IndexAny(line, "#;"); comment >= 0 {
			line = line[:comment]
		}

		words := strings.Fields(line)
		if len(words) < 2 {
			continue
		}

		switch words[0] {
		case "nameserver":
			if addr, err := netip.ParseAddr(words[1]); err == nil {
				d.Servers = append(d.Servers, addr)
			}
		case "search": // the last such line counts
			d.Search = nil
			for _, domain := range words[1:] {
				if domain != "." {
					d.Search = append(d.Search, strings.TrimSuffix(domain, "."))
				}
			}
		case "options":
			d.Options = replaceOptions(d.Options, words[1:])
		}
	}

	return d
}

// addResolver changes none of the slices that it gets.
func addResolver(d runner.DNS, own workload.Resolver) runner.DNS {
	servers := slices.Clone(d.Servers)
	for _, server := range own.Servers {
		addr, _ := netip.ParseAddr(server) // the pod has been validated
		servers = append(servers, addr)
	}

	d.Servers = firstDistinct(servers, maxNameservers)
	d.Options = replaceOptions(d.Options, own.Options)

	d.Search = firstDistinct(slices.Concat(d.Search, own.Search), maxSearchDomains)
	for len(strings.Join(d.Search, " ")) > maxSearchBytes {
		d.Search = d.Search[:len(d.Search)-1]
	}

	return d
}

// replaceOptions returns the options with the added ones, each of which replaces an earlier one of its name.
func replaceOptions(options, added []string) []string {
	nameOf := func(option string) string { name, _, _ := strings.Cut(option, ":"); return name }

	options = slices.Clone(options)
	for _, option := range added {
		options = slices.DeleteFunc(options, func(other string) bool { return nameOf(other) == nameOf(option) })
		options = append(options, option)
	}

	return options
}

func firstDistinct[T comparable](all []T, limit int) (kept []T) {
	for _, v := range all {
		if len(kept) < limit && !slices.Contains(kept, v) {
			kept = append(kept, v)
		}
	}
	return kept
}
