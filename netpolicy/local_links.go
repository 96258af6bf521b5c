package netpolicy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/links"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// LinkError says that the policies do not hold on a link: packets on it bypass the rules, or it leads to a pod of
// another node, in which case the error matches ErrUnknownNode.
//
// Apply, Add and WaitRevision return one for each such link, joined, after they have done all their work. The rules
// are in force on all other links, and Follow goes on. Stats.HostWarnings has the same text. If the links
// cannot be read, there is also one for the Link "*", and no pod counts as guarded.
type LinkError struct {
	Link    string // the name of the interface
	Problem string
	Remedy  string

	cause error
}

func (e *LinkError) Error() string { return "netpolicy: " + e.describe() }

// Unwrap returns ErrUnknownNode, the error of a failed request to the kernel, or nil.
func (e *LinkError) Unwrap() error { return e.cause }

func (e *LinkError) describe() string { return "link " + e.Link + " " + e.Problem + "; " + e.Remedy }

// podLinks checks the links that the user has named, and those that may be a bypass. It knows which pods the kernel
// reaches by them.
type podLinks struct {
	watcher  *links.Watcher
	topology *links.Map // nil before the first read
	sysctls  nft.BridgeSysctls
	readErr  error                     // why topology or sysctls may be outdated
	tagsErr  error                     // why frames with nested VLAN tags may pass the named bridges
	routed   map[netip.Addr]routedAddr // the pods' addresses that are behind a link of topology
	guarded  map[netip.Addr]*podInfo   // the addresses of this node's pods
	isStale  bool                      // report does not reflect the fields above

	report linkReport
	sets   []nft.Set
}

type routedAddr struct {
	pod  *podInfo
	link *links.Link
}

// linkReport counts the pods that are proven to be guarded, and has the links that are not filtered.
type linkReport struct {
	pods, selected int
	errs           []*LinkError // sorted by link
}

func newPodLinks(watcher *links.Watcher) *podLinks {
	return &podLinks{
		watcher: watcher,
		routed:  map[netip.Addr]routedAddr{},
		guarded: map[netip.Addr]*podInfo{},
		sets:    rules.LinkSets(),
	}
}

// setGuarded records the owner of an address on this node, or nil.
func (l *podLinks) setGuarded(a netip.Addr, p *podInfo) {
	if p == nil {
		delete(l.guarded, a)
	} else {
		l.guarded[a] = p
	}
}

// setPod records the owner of an address, on any node, or nil.
func (l *podLinks) setPod(a netip.Addr, p *podInfo) {
	l.isStale = l.isStale || l.routed[a].pod != nil
	delete(l.routed, a)
	if p == nil {
		return
	}

	if link := l.watcher.LinkTo(l.topology, a); link != nil {
		l.routed[a], l.isStale = routedAddr{p, link}, true
	}
}

// readTopology reads the links and routes, and finds the pods of p behind them. It keeps the previous links after a
// failure, which is reported after the commit: the policies must take effect regardless.
func (l *podLinks) readTopology(p *Policies) {
	topology, err := l.watcher.Read()
	l.topology, l.readErr, l.isStale = cmp.Or(topology, l.topology, &links.Map{}), err, true
	clear(l.routed)

	// With a route to each pod, the cost does not depend on the size of the cluster.
	addrs, hasNetwork, hasWantedNetwork := &snapshotOf(p).addrs, false, false
	for prefix, isWanted := range l.topology.Prefixes {
		if !prefix.IsSingleIP() {
			hasNetwork, hasWantedNetwork = true, hasWantedNetwork || isWanted
		} else if x, ok := addrs.Get(ipKey(prefix.Addr())); ok {
			l.setPod(prefix.Addr(), x.pod)
		}
	}

	switch {
	case hasWantedNetwork:
		for a, x := range addrs.All() {
			l.setPod(netip.Addr(a), x.pod)
		}
	case hasNetwork: // on the other links, the pods of other nodes do not matter
		for a, pod := range l.guarded {
			l.setPod(a, pod)
		}
	}
}

// check updates the report.
func (l *podLinks) check(t *rules.Target) {
	if !l.isStale {
		return
	}
	l.isStale, l.report = false, linkReport{}

	behind := map[*links.Link][]netip.Addr{}
	for a, x := range l.routed {
		behind[x.link] = append(behind[x.link], a)
	}

	isProof := map[*links.Link]bool{}
	for _, link := range l.topology.Links {
		err := l.findBypass(link, behind[link], t)
		isProof[link] = err == nil && t.NamesLink(link.Name)
		if err == nil {
			err = l.findForeignPod(link, behind[link], t)
		}
		if err != nil {
			l.report.errs = append(l.report.errs, err)
		}
	}
	slices.SortFunc(l.report.errs, func(a, b *LinkError) int { return strings.Compare(a.Link, b.Link) })

	lacksProof := func(a netip.Addr) bool { return !isProof[l.routed[a].link] }
	for a, x := range l.routed {
		// A pod counts with its first address.
		if a != x.pod.claimed[0] || !t.Guards(&x.pod.pod) || slices.ContainsFunc(x.pod.claimed, lacksProof) {
			continue
		}

		l.report.pods++
		if isSelected(x.pod) {
			l.report.selected++
		}
	}
}

func (l *podLinks) hasNamedBridge(t *rules.Target) bool {
	for _, link := range l.topology.Links {
		if link.Kind == links.Bridge && t.NamesLink(link.Name) {
			return true
		}
	}
	return false
}

func isSelected(p *podInfo) bool { return p.hasPolicies(dirIngress) || p.hasPolicies(dirEgress) }

// findBypass returns nil if the rules see the packets of a link. addrs are those of the pods behind it.
func (l *podLinks) findBypass(link *links.Link, addrs []netip.Addr, t *rules.Target) *LinkError {
	var families [len(nft.IPFamilies)]bool
	var guarded []netip.Addr
	pods := map[string]bool{}
	for _, a := range addrs {
		if p := l.routed[a].pod; t.Guards(&p.pod) {
			families[nft.FamilyOf(a).Index], pods[p.key] = true, true
			guarded = append(guarded, a)
		}
	}

	switch {
	case link.Master != "" && t.NamesLink(link.Name) && !t.NamesLink(link.Master):
		return &LinkError{
			Link:    link.Name,
			Problem: "is a port of " + link.Master + ", so no rule sees its name",
			Remedy:  "name " + link.Master + " in Config.PodLinks instead",
		}
	case link.HasGuests && len(pods) > 0:
		return &LinkError{
			Link:    link.Name,
			Problem: "leads to pods, and has a macvlan or ipvlan, whose packets bypass the rules",
			Remedy:  "give each pod a link of its own, or guard it from inside with Config.Pods",
		}
	case link.Kind == links.Bridge && link.IsWanted:
		return l.checkBridge(link, families, t.NamesLink(link.Name))
	case link.Kind == links.Bridge:
		return l.checkUnnamedBridge(link, families, guarded)
	case !link.IsWanted: // a route alone does not tell a pod's link from an uplink
	case link.Kind == links.Shared && len(pods) > 0, link.Kind == links.Pair && len(pods) > 1:
		return &LinkError{
			Link:    link.Name,
			Problem: "leads to pods that are reached without crossing this node, as with macvlan or ipvlan",
			Remedy:  "give each pod a link of its own, or guard it from inside with Config.Pods",
		}
	}

	return nil
}

// checkBridge requires that br_netfilter sees all frames of a named bridge. On another bridge, the user has asked only
// for the families of the pods' listed addresses.
func (l *podLinks) checkBridge(bridge *links.Link, families [2]bool, isNamed bool) *LinkError {
	if isNamed {
		families = [2]bool{true, true}
	}

	missing := l.sysctls.Missing(families, bridge.NFCalls)
	if isNamed && !l.sysctls.Tagged { // Linux receives a frame with the tag of VLAN 0 like one without a tag
		missing = append(missing, nft.TaggedFramesSysctl)
	}
	if len(missing) == 0 && isNamed && l.tagsErr != nil {
		reason, _, _ := strings.Cut(l.tagsErr.Error(), "\n") // each message of a batch has an error
		return &LinkError{
			Link:    bridge.Name,
			Problem: "is a bridge on which frames with two VLAN tags bypass the rules: " + reason,
			Remedy:  "use a kernel with CONFIG_NF_TABLES_BRIDGE",
			cause:   l.tagsErr,
		}
	}
	if len(missing) == 0 {
		return nil
	}

	return &LinkError{
		Link:    bridge.Name,
		Problem: "is a bridge on which packets bypass the rules",
		Remedy:  "load br_netfilter, and set " + strings.Join(missing, "=1, ") + "=1",
	}
}

// checkUnnamedBridge returns nil unless a bridge is unfiltered, and one of the guarded addresses is behind its ports.
// Otherwise it may be an uplink whose route covers a pod that is not connected yet.
func (l *podLinks) checkUnnamedBridge(bridge *links.Link, families [2]bool, guarded []netip.Addr) *LinkError {
	err := l.checkBridge(bridge, families, false)
	if err == nil {
		return nil
	}

	l.isStale = true // no event tells of a pod's address, so the next check looks again
	if !l.watcher.HasPortTo(bridge, guarded) {
		return nil
	}

	err.Remedy = "name " + bridge.Name + " in Config.PodLinks, " + err.Remedy
	return err
}

// findForeignPod returns nil unless a named link leads to a pod of another node, whose packets the rules drop.
func (l *podLinks) findForeignPod(link *links.Link, addrs []netip.Addr, t *rules.Target) *LinkError {
	slices.SortFunc(addrs, netip.Addr.Compare) // for a text that stays the same
	for _, a := range addrs {
		p := l.routed[a].pod
		if p.pod.Node == "" || t.Guards(&p.pod) || !t.NamesLink(link.Name) {
			continue
		}

		return &LinkError{
			Link:    link.Name,
			Problem: fmt.Sprintf("leads to pod %s of node %q, but this node is %q", p.key, p.pod.Node, t.Node),
			Remedy:  "spell Config.Node as in the pods, and name only links to its pods in Config.PodLinks",
			cause:   ErrUnknownNode,
		}
	}

	return nil
}

// updateSets derives the sets that confine DHCP to its link, and returns their changes.
func (l *podLinks) updateSets(t *rules.Target) (changes []nft.ElementDelta) {
	plan := &nft.Plan{Sets: rules.LinkSets()}
	bridges := map[string]bool{}
	for _, link := range l.topology.Links {
		if link.Kind == links.Bridge && link.IsWanted && !t.InsidePods() {
			set, key := plan.Set(rules.SetBridges), nft.Bytes(nil).IfName(link.Name).IfName(link.Name)
			set.Elements = append(set.Elements, nft.Element{Key: string(key)})
			bridges[link.Name] = true
		}
	}

	for i, r := range l.topology.Routes {
		if bridges[r.Link] || r.Link != "" && t.InsidePods() {
			set := plan.Set(rules.SetOnLink + nft.FamilyOf(r.Dst.Addr()).Suffix)
			set.Elements = append(set.Elements, onLinkElements(r, l.topology.Routes[i+1:])...)
		}
	}

	for i := range plan.Sets {
		set := &plan.Sets[i]
		nft.SortElements(set.Elements)
		if del, add := nft.DiffElements(l.sets[i].Elements, set.Elements); len(del)+len(add) > 0 {
			changes = append(changes, nft.ElementDelta{Set: set, Del: del, Add: add})
		}
	}

	l.sets = plan.Sets
	return changes
}

// onLinkElements returns the ranges of a direct route that none of the later, sorted routes takes over.
func onLinkElements(r links.Route, later []links.Route) (elements []nft.Element) {
	from, link := r.Dst.Addr(), string(nft.Bytes(nil).IfName(r.Link))
	addUpTo := func(to netip.Addr) {
		if !to.Less(from) {
			elements = append(elements, nft.Element{Key: link + encodeAddrKey(from)})
			if to != from {
				elements[len(elements)-1].End = link + encodeAddrKey(to)
			}
		}
	}

	for _, inner := range later {
		if !r.Dst.Overlaps(inner.Dst) {
			break
		}
		if inner.Dst.Addr().Less(from) { // it is within the previous one
			continue
		}

		addUpTo(inner.Dst.Addr().Prev())
		from = lastAddrOfPrefix(inner.Dst).Next()
		if !r.Dst.Contains(from) {
			return elements
		}
	}

	addUpTo(lastAddrOfPrefix(r.Dst))
	return elements
}

func (l *podLinks) fillSets(plan *nft.Plan) {
	for _, set := range l.sets {
		plan.Set(set.Name).Elements = slices.Clone(set.Elements)
	}
}

func checkPodLinks(f *validator, cfg *Config) {
	patterns, pods := cfg.PodLinks, cfg.Pods
	const maxNameLen = 15
	for i, pattern := range patterns {
		stem := strings.TrimSuffix(pattern, "*")
		path := fmt.Sprintf("PodLinks[%d]", i)
		if stem == "" || len(stem) > maxNameLen || strings.ContainsAny(stem, "*/:\"\\ \t\n\x00") {
			f.addFault(path, "%q must be the name of an interface, or the beginning of one and '*'", pattern)
		} else if t := (rules.Target{PodLinks: patterns[i : i+1]}); t.NamesLink("lo") {
			f.addFault(path, "%q includes the loopback interface", pattern)
		}
	}

	if len(pods)*len(patterns) > 0 {
		f.addFault("PodLinks", "cannot be combined with Pods: inside a pod, unknown local addresses are always dropped")
	}
	if len(pods) > 0 && cfg.AllowUnlistedAddrs {
		f.addFault("AllowUnlistedAddrs", "cannot be combined with Pods: inside a pod, only its listed addresses pass")
	}
	if len(pods)+len(patterns) == 0 && !cfg.AllowUnlistedAddrs {
		f.addFault("PodLinks", `is required on a node: name the links that lead to pods, such as "veth*" or a bridge, `+
			"or set AllowUnlistedAddrs if the pods share a bridge with other machines")
	}
}
