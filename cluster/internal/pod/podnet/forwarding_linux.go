package podnet

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"golang.org/x/sys/unix"
)

// Forwarding is one switch for the whole machine. Where the node is the one to turn it on, it lets only its own traffic
// pass, so that the machine does not become a router between its networks. The alias of nodeLink records that for the
// next node process, and a reboot clears both.

var (
	forwardingPaths = [2]string{"/proc/sys/net/ipv4/ip_forward", "/proc/sys/net/ipv6/conf/all/forwarding"}
	forwardingNotes = [2]string{"turned-on-ipv4-forwarding", "turned-on-ipv6-forwarding"}
)

// guardedFamilies says, by nft.IPFamily.Index, where the node has turned forwarding on.
type guardedFamilies [2]bool

func parseGuardedFamilies(alias string) (g guardedFamilies) {
	for i, note := range forwardingNotes {
		g[i] = strings.Contains(alias, note)
	}
	return g
}

func (g guardedFamilies) alias() string {
	var notes []string
	for i, note := range forwardingNotes {
		if g[i] {
			notes = append(notes, note)
		}
	}
	return strings.Join(notes, " ")
}

// redirectsPath is a setting that the kernel overwrites whenever the forwarding of IPv4 is turned on or off.
const redirectsPath = "/proc/sys/net/ipv4/conf/all/accept_redirects"

func acceptRAPath(link string) string { return "/proc/sys/net/ipv6/conf/" + link + "/accept_ra" }

func hasSetting(path, value string) bool {
	now, _ := os.ReadFile(path) // a missing setting has no value
	return strings.TrimSpace(string(now)) == value
}

// replaceSetting writes only what differs, so that a machine that is set up already may have a read-only /proc/sys.
func replaceSetting(path, from, to string) error {
	now, err := os.ReadFile(path)
	if err != nil || strings.TrimSpace(string(now)) != from {
		return err
	}
	return os.WriteFile(path, []byte(to), 0)
}

// findForwardingOff returns the families of the pods that are not forwarded, and adds them to those that are guarded.
func (p *podNamespaces) findForwardingOff() (off guardedFamilies, err error) {
	err = p.machine.Do(func() error {
		for _, pods := range p.network.Pods {
			i := nft.FamilyOf(pods.Addr()).Index
			now, err := os.ReadFile(forwardingPaths[i])
			if err != nil {
				return err
			}
			off[i] = string(now) == "0\n"
			p.guarded[i] = p.guarded[i] || off[i]
		}

		return nil
	})

	return off, err
}

// enableForwarding is called when the rules that guard it are in place.
func (p *podNamespaces) enableForwarding(off guardedFamilies) error {
	err := p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error {
		link, _, err := p.ensureNodeLink(c)
		if err != nil || link.Alias == p.guarded.alias() {
			return err
		}
		return c.SetAlias(link.Index, p.guarded.alias())
	})

	if err != nil || off == (guardedFamilies{}) {
		return err
	}

	var hearing []string
	var refusesRedirects bool
	err = p.machine.Do(func() error {
		refusesRedirects = off[nft.IPv4.Index] && hasSetting(redirectsPath, "0")
		if off[nft.IPv6.Index] {
			hearing = listLinksThatHearRouters()
		}
		return nil
	})

	if err != nil {
		return err
	}

	err = p.changeRecord(func(r *machineRecord) {
		r.refusesRedirects = r.refusesRedirects || refusesRedirects
		r.hearing = append(r.hearing, hearing...)
	})
	if err != nil {
		return err
	}

	return p.machine.Do(func() (err error) {
		// A router ignores router advertisements unless accept_ra is 2, and the machine would lose its default route.
		for _, name := range hearing {
			_ = replaceSetting(acceptRAPath(name), "1", "2") // the link may have gone
		}

		for i, path := range forwardingPaths {
			if off[i] {
				err = errors.Join(err, replaceSetting(path, "0", "1"))
			}
		}

		return err
	})
}

func listLinksThatHearRouters() (names []string) {
	paths, _ := filepath.Glob(acceptRAPath("*")) // the pattern is valid
	for _, path := range paths {
		name := filepath.Base(filepath.Dir(path))
		if name != "all" && name != "default" && !isOwnLink(name) && hasSetting(path, "1") {
			names = append(names, name)
		}
	}

	return names
}

// restoreForwarding turns off what a node has turned on, unless containers or virtual machines may have come to rely on
// it. It runs on a thread of the machine.
func restoreForwarding(links []rtnetlink.Link) (err error) {
	i := slices.IndexFunc(links, func(l rtnetlink.Link) bool { return l.Name == nodeLink })
	if i < 0 || slices.ContainsFunc(listBridges(links), func(b bridge) bool { return b.inner }) {
		return nil
	}

	for family, turnedOn := range parseGuardedFamilies(links[i].Alias) {
		if turnedOn {
			err = errors.Join(err, replaceSetting(forwardingPaths[family], "1", "0"))
		}
	}

	record := findRecord(links)
	if record.refusesRedirects {
		err = errors.Join(err, replaceSetting(redirectsPath, "1", "0"))
	}
	for _, name := range record.hearing {
		_ = replaceSetting(acceptRAPath(name), "2", "1") // the link may have gone
	}

	return err
}

// bridge is inner if only containers and virtual machines are on it. Their program, such as Docker, finds forwarding on
// and brings rules of its own.
type bridge struct {
	name  string
	inner bool
}

func isOfKind(l rtnetlink.Link, kind string) bool {
	const attributeHeader = 4 // IFLA_INFO_KIND comes first
	return bytes.HasPrefix(l.Info[min(attributeHeader, len(l.Info)):], []byte(kind+"\x00"))
}

func listBridges(links []rtnetlink.Link) (bridges []bridge) {
	for _, l := range links {
		if isOfKind(l, "bridge") {
			leadsOut := func(port rtnetlink.Link) bool {
				return port.Master == l.Index && !isOfKind(port, "veth") && !isOfKind(port, "tun")
			}
			bridges = append(bridges, bridge{l.Name, !slices.ContainsFunc(links, leadsOut)})
		}
	}
	return bridges
}

func matchLink(key nft.MetaKey, name string) []nft.Expr {
	return []nft.Expr{nft.LoadMeta(key, nft.R0), nft.Compare(nft.Eq, nft.R0, string(nft.Bytes(nil).IfName(name)))}
}

func planForwardingGuard(podRanges []netip.Prefix, guarded guardedFamilies, bridges []bridge) nft.Chain {
	chain := nft.Chain{Name: "routed", Type: nft.Filter, Hook: nft.Forward, Priority: nft.PriorityPolicy}
	accept := func(id string, matches ...[]nft.Expr) {
		chain.Rules = append(chain.Rules, nft.Rule{ID: id, Exprs: append(nft.Concat(matches...), nft.Accept)})
	}

	accept("known", nft.MatchCtBits(nft.CtState, nft.StateEstablished|nft.StateRelated))
	accept("from-pod", []nft.Expr{nft.LoadMeta(nft.IIfName, nft.R0), nft.Compare(nft.Eq, nft.R0, podLinkPrefix)})
	accept("translated", nft.MatchCtBits(nft.CtStatus, nft.StatusDNAT))

	for _, b := range bridges {
		if b.inner {
			accept("from-bridge-"+b.name, matchLink(nft.IIfName, b.name))
			accept("to-bridge-"+b.name, matchLink(nft.OIfName, b.name))
		} else { // with br_netfilter, what is only bridged passes this hook too
			accept("within-bridge-"+b.name, matchLink(nft.IIfName, b.name), matchLink(nft.OIfName, b.name))
		}
	}

	for _, pods := range podRanges {
		if f := nft.FamilyOf(pods.Addr()); guarded[f.Index] {
			accept("to-pod"+f.Suffix, f.Match(), comparePrefix(f.DstAddr, nft.Eq, pods))
			chain.Rules = append(chain.Rules, nft.Rule{
				ID:    "other" + f.Suffix,
				Exprs: append(f.Match(), nft.Count, nft.Drop),
			})
		}
	}

	return chain
}

// LeadsOut reports whether other machines may be behind one of the links. That is not so for the loopback interface,
// for the pod network's own links, and for a bridge of containers or virtual machines.
func LeadsOut(l rtnetlink.Link, links []rtnetlink.Link) bool {
	isInner := slices.Contains(listBridges(links), bridge{name: l.Name, inner: true})
	return l.Flags&unix.IFF_UP != 0 && l.Flags&unix.IFF_LOOPBACK == 0 && !isOwnLink(l.Name) && !isInner
}
