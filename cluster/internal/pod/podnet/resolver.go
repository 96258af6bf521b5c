package podnet

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/runner"
)

// ResolverAddr returns where pods find their node's DNS server, in the family of an address. It is the same on all
// nodes, so it is known before the node has prefixes, and stays when the machine's address changes.
func ResolverAddr(family netip.Addr) netip.Addr {
	if family.Is4() {
		return netip.MustParseAddr("169.254.53.53")
	}
	return netip.MustParseAddr("fd8c:7a31:5e0b::53") // a link-local one would need a zone
}

// LoopbackResolverAddr is ResolverAddr for pods that share the machine's network. It follows from the node's directory,
// so that nodes can share a machine, and running pods find their node again after its restart.
func LoopbackResolverAddr(dir string) netip.Addr {
	sum := crc32.ChecksumIEEE([]byte(dir))
	return netip.AddrFrom4([4]byte{127, 53, byte(sum >> 8), byte(sum)})
}

// DNS returns how the pods of a namespace resolve names; that of "" has only the cluster's domains to search. It is
// zero unless pods have network namespaces or PodNetwork.DNS is set, and they reach the node's DNS server on port 53.
func (n *Network) DNS(namespace string) runner.DNS {
	if len(n.resolvers) == 0 {
		return runner.DNS{}
	}
	origin := strings.TrimSuffix(n.cfg.Origin, ".")
	search := []string{namespace + ".svc." + origin, "svc." + origin, origin}
	if namespace == "" {
		search = search[1:]
	}
	return runner.DNS{Servers: n.resolvers, Search: search, Options: []string{"ndots:5"}}
}

// Resolvers returns the addresses at which pods find the node's DNS server, if they do.
func (n *Network) Resolvers() []netip.Addr { return n.resolvers }

// SetResolving says whether the pods' queries go to this node's DNS server, or to that of another node. The machine has
// the server's addresses only while they go to its own.
func (n *Network) SetResolving(on bool) error {
	if n.namespaces == nil {
		return nil
	}
	if err := n.namespaces.setResolving(on); err != nil {
		return fmt.Errorf("cluster: the addresses of the DNS server: %w", err)
	}
	return nil
}

// StopResolving is called before the DNS server is closed.
func (n *Network) StopResolving() error { return n.SetResolving(false) }

func findResolvers(listens []string, podRanges []netip.Prefix) (servers []netip.Addr) {
	for _, listen := range listens {
		at, _ := netip.ParseAddrPort(listen)
		for _, pods := range podRanges {
			switch addr, sameFamily := at.Addr(), at.Addr().Is4() == pods.Addr().Is4(); {
			case listen == ":53" || at.Port() == 53 && sameFamily && addr.IsUnspecified():
				servers = append(servers, ResolverAddr(pods.Addr()))
			case at.Port() == 53 && sameFamily && !addr.IsLoopback():
				servers = append(servers, addr)
			}
		}
	}

	return servers
}

// findLocalResolvers is findResolvers for pods that share the machine's network.
func findLocalResolvers(listens []string) (servers []netip.Addr) {
	for _, listen := range listens {
		switch at, _ := netip.ParseAddrPort(listen); {
		case listen == ":53" || at.Port() == 53 && at.Addr().IsUnspecified():
			servers = append(servers, netip.AddrFrom4([4]byte{127, 0, 0, 1}))
		case at.Port() == 53:
			servers = append(servers, at.Addr())
		}
	}
	return servers
}

// writeResolvConf writes the file that sends pods to the node's DNS server, or removes it if they cannot reach one.
func (n *Network) writeResolvConf() error {
	path, text := n.cfg.ResolvConf, n.DNS("").ResolvConf()
	if text == nil {
		return n.removeResolvConf()
	}

	if old, _ := os.ReadFile(path); bytes.Equal(old, text) {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}

	return os.WriteFile(path, text, 0o644) // in place, since running pods may have it mounted
}

func (n *Network) removeResolvConf() error {
	if err := os.Remove(n.cfg.ResolvConf); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
