package netpolicy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/links"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// connectGrace is how long a pod that is not ready may be without a link before that is reported.
const connectGrace = 30 * time.Second

// blankGrace is how long a new port without an address leaves a closed bridge closed. It covers the moment between a
// pod's link and its address, and is the longest time for which a new uplink is cut off.
const blankGrace = 3 * time.Second

// recheckAfterEvent is when the links are read again after an event, and after the first commit. A pod's address
// usually follows its link, and has no event in the node's namespace.
const recheckAfterEvent = time.Second

// podLinks groups the guarded addresses by their links. From that follow the links that the table closes, and the pods
// that it cannot protect.
type podLinks struct {
	topology *links.Map
	readErr  error // why topology may be outdated
	prefixes []netip.Prefix
	hasNames bool // PodLinks is set
	started  time.Time
	addrs    map[netip.Addr]linkedAddr
	uses     map[links.Link]*linkUse // the zero Link stands for none
	strays   map[netip.Addr]bool     // the addresses that have another link than their pod's first one

	// As of the last update.
	sets    []nft.Set
	report  linkReport
	open    map[string]bool // the bridges that may lead to other machines
	inGrace bool            // a bridge is closed only because of blankGrace
}

// linkedAddr is a guarded address, and how it counts.
type linkedAddr struct {
	pod     *podInfo
	since   time.Time // when it came, or lost its link
	link    links.Link
	found   bool // it has a link, and on a bridge there is a port that can be its own
	lost    bool // it had a link before
	overdue bool // it is not found, and should be; link is zero
	unseen  bool // it is on a bridge, and no port has an address of its pod
}

// linkUse counts what is behind one link. A pod counts with its first address.
type linkUse struct {
	addrs          [len(nft.IPFamilies)]int
	restricted     [numDirections]int // addresses whose pods have policies
	pods, selected int
}

// linkReport describes the pods that can bypass the table.
type linkReport struct {
	pods, selected int
	problems       []string
}

func newPodLinks(hasNames bool) *podLinks {
	return &podLinks{
		topology: &links.Map{},
		hasNames: hasNames,
		started:  time.Now(),
		strays:   map[netip.Addr]bool{},
		addrs:    map[netip.Addr]linkedAddr{},
		uses:     map[links.Link]*linkUse{},
		sets:     rules.LinkSets(),
	}
}

// setPod records the owner of an address, or nil.
func (l *podLinks) setPod(a netip.Addr, p *podInfo) {
	x, had := l.addrs[a]
	if had {
		l.count(a, x, -1)
	}

	delete(l.strays, a)
	if p == nil {
		delete(l.addrs, a)
		return
	}

	if !had || x.pod.key != p.key {
		x = linkedAddr{since: time.Now()}
	}

	x.pod = p
	l.locate(a, &x)
	l.addrs[a] = x
	l.count(a, x, 1)

	if a != p.claimed[0] && x.link != l.linkTo(p.claimed[0]) {
		l.strays[a] = true
	}
}

// linkTo returns the zero Link if there is none.
func (l *podLinks) linkTo(a netip.Addr) links.Link {
	if link := l.topology.To(a); link != nil {
		return *link
	}
	return links.Link{}
}

func (l *podLinks) isInPrefixes(a netip.Addr) bool {
	return slices.ContainsFunc(l.prefixes, func(prefix netip.Prefix) bool { return prefix.Contains(a) })
}

// locate finds the link of an address. Without one, its pod is starting, is ending, or bypasses the node.
func (l *podLinks) locate(a netip.Addr, x *linkedAddr) {
	hadLink := x.found && (!x.unseen || x.link.Ports.Opaque > 0) // a blank port may have been another pod's
	x.link = l.linkTo(a)
	ports := x.link.Ports
	x.unseen = ports != nil && !slices.ContainsFunc(x.pod.claimed, func(a netip.Addr) bool { return ports.Addrs[a] })

	// A route to a bridge proves no port: a macvlan can be in the bridge's network too.
	found := x.link.Name != "" && (!x.unseen || ports.Blank+ports.Opaque > 0)
	if hadLink && !found {
		x.since, x.lost = time.Now(), true
	}
	x.found = found

	// A link that goes before its pod is no hole if its rules stay, as those of a bridge and of PodLinks do.
	isEnding := x.lost && (l.hasNames || ports != nil)

	// A node that rejects the unused addresses of PodPrefixes keeps them for its named links. After a reboot, that
	// route comes at the same time as the pods that were ready before. The wait is bounded, since a macvlan can be in
	// that network too, and is so for all pods, since the tracker does not pass on that a pod has become ready.
	isClaimed := x.link.Kind == links.Unreachable || time.Since(l.started) < recheckAfterEvent
	isAwaited := !found && l.hasNames && isClaimed && l.isInPrefixes(a)

	x.overdue = !found && (x.pod.pod.Ready && !isEnding && !isAwaited || time.Since(x.since) > connectGrace)
	if x.overdue {
		x.link = links.Link{}
	}
}

func (l *podLinks) count(a netip.Addr, x linkedAddr, by int) {
	if x.link.Name == "" && !x.overdue { // it is starting
		return
	}

	use := l.uses[x.link]
	if use == nil {
		use = &linkUse{}
		l.uses[x.link] = use
	}

	use.addrs[nft.FamilyOf(a).Index] += by
	for d := range numDirections {
		if x.pod.hasPolicies(d) {
			use.restricted[d] += by
		}
	}

	if a == x.pod.claimed[0] {
		use.pods += by
		if isSelected(x.pod) {
			use.selected += by
		}
	}

	if *use == (linkUse{}) {
		delete(l.uses, x.link)
	}
}

func isSelected(p *podInfo) bool { return p.hasPolicies(dirIngress) || p.hasPolicies(dirEgress) }

// recount follows a change of topology or prefixes, and the passing of connectGrace.
func (l *podLinks) recount() {
	for a, x := range l.addrs {
		l.setPod(a, x.pod)
	}
}

// isSettled reports whether only an event or a commit can change the outcome.
func (l *podLinks) isSettled() bool {
	for _, x := range l.addrs {
		if !x.found && !x.overdue || x.link.Kind != links.Private && l.topology.Volatile {
			return false
		}
	}
	return l.readErr == nil
}

// update derives the sets and the report, and returns the changes of the sets.
func (l *podLinks) update(t *rules.Target) (changes []nft.ElementDelta) {
	plan := &nft.Plan{Sets: rules.LinkSets()}
	l.report = linkReport{}
	if l.readErr != nil {
		l.report.problems = []string{"unchecked: " + l.readErr.Error()}
	}

	add := func(name string, key nft.Bytes) {
		set := plan.Set(name)
		set.Elements = append(set.Elements, nft.Element{Key: string(key)})
	}

	bypasses, bridges := map[links.Link]bypass{}, map[string]bool{}
	open := map[string]bool{}
	l.inGrace = false
	for link, use := range l.uses {
		isOpen := link.Kind == links.Bridge && !t.NamesLink(link.Name) && l.mayLeadToOthers(link)
		if isOpen {
			open[link.Name] = true
		} else if link.Kind == links.Bridge && !t.NamesLink(link.Name) && link.Ports.Blank > 0 {
			l.inGrace = true
		}

		for _, name := range use.setsOf(link, isOpen, t) {
			add(name, nft.Bytes(nil).IfName(link.Name))
		}
		if link.Kind == links.Bridge {
			add(rules.SetBridges, nft.Bytes(nil).IfName(link.Name).IfName(link.Name))
			bridges[link.Name] = true
		}

		if b, ok := use.findBypass(link, isOpen, t); ok {
			bypasses[link] = b
			l.report.addLink(b, use)
		}
	}

	for i, r := range l.topology.Routes {
		if bridges[r.Link] || r.Link != "" && t.InsidePods() {
			set := plan.Set(rules.SetOnLink + nft.FamilyOf(r.Dst.Addr()).Suffix)
			set.Elements = append(set.Elements, onLinkElements(r, l.topology.Routes[i+1:])...)
		}
	}

	l.reportStrays(bypasses)
	slices.Sort(l.report.problems)

	for i := range plan.Sets {
		set := &plan.Sets[i]
		nft.SortElements(set.Elements)
		if del, add := nft.DiffElements(l.sets[i].Elements, set.Elements); len(del)+len(add) > 0 {
			changes = append(changes, nft.ElementDelta{Set: set, Del: del, Add: add})
		}
	}

	l.sets, l.open = plan.Sets, open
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

func (u *linkUse) isRestricted() bool { return u.restricted != [numDirections]int{} }

// mayLeadToOthers is false only if each port of a bridge is known to be a pod's, or is within blankGrace.
func (l *podLinks) mayLeadToOthers(bridge links.Link) bool {
	// A listed address proves whose port it is, or a pod could open its bridge by adding another. PodPrefixes cover a
	// pod whose port outlasts it, but an uplink can have one of their addresses too.
	isListed := func(a netip.Addr) bool { return l.addrs[a].pod != nil }
	isForeign := func(a netip.Addr) bool { // PodPrefixes say nothing about a family that they lack
		isOfFamily := func(p netip.Prefix) bool { return p.Addr().Is4() == a.Is4() }
		return !l.isInPrefixes(a) && slices.ContainsFunc(l.prefixes, isOfFamily)
	}
	isStranger := func(addrs []netip.Addr) bool {
		isReserved := slices.ContainsFunc(addrs, l.isInPrefixes) && !slices.ContainsFunc(addrs, isForeign)
		return !isReserved && !slices.ContainsFunc(addrs, isListed)
	}

	// A blank port can be an uplink as well as a starting pod's, so it never closes a bridge that was open.
	ports := bridge.Ports
	hasBlank := ports.Blank > 0 && (l.open[bridge.Name] || time.Since(ports.BlankSince) > blankGrace)
	return bridge.Gateway || ports.Opaque > 0 || hasBlank || slices.ContainsFunc(ports.Guests, isStranger)
}

// setsOf returns the names of the sets that the link belongs in. The rules cannot tell the ports of a bridge apart, so
// one pod's policies close the bridge to the unlisted addresses of all, unless it must stay open for other machines.
func (u *linkUse) setsOf(link links.Link, isOpen bool, t *rules.Target) (names []string) {
	canClose := link.Kind == links.Private || link.Kind == links.Bridge && !isOpen && u.isRestricted()
	if !canClose || t.NamesLink(link.Name) { // a named link has rules of its own
		return nil
	}

	names = append(names, rules.SetPodLinks)
	for d := range numDirections {
		if u.restricted[d] > 0 {
			names = append(names, rules.ClosedLinks(d))
		}
	}

	return names
}

// bypass is a way around the table for the pods of a link.
type bypass struct {
	problem      string
	onlySelected bool // it avoids the pods' own policies, and no others
}

func (b bypass) appliesTo(p *podInfo) bool { return !b.onlySelected || isSelected(p) }

const guardFromInside = "guard such pods from inside, with Config.Pods"

// findBypass reports whether the pods of a link can bypass the table.
func (u *linkUse) findBypass(link links.Link, isOpen bool, t *rules.Target) (b bypass, ok bool) {
	isForOnePod := link.Kind == links.Private || link.Kind == links.Opaque && t.NamesLink(link.Name)
	switch {
	case link.Name == "":
		b.problem = "some pods are on no link of this node, so their packets may bypass the rules; " +
			"add a route to each, or " + guardFromInside
	case link.Kind == links.Tunnel, isForOnePod && u.pods <= 1:
	case link.Kind != links.Bridge:
		b.problem = fmt.Sprintf("the pods behind %s are reached without crossing this node, as with macvlan or "+
			"ipvlan; %s", link.Name, guardFromInside)
	case len(link.Ports.Guests)+link.Ports.Blank+link.Ports.Opaque == 0: // its pods are starting
	case u.addrs[0] > 0 && !link.Filtered[0] || u.addrs[1] > 0 && !link.Filtered[1]:
		return b, true // the check of the host names the sysctl
	case !u.isRestricted():
	case !link.Filtered[0] || !link.Filtered[1]:
		b.onlySelected = true
		b.problem = fmt.Sprintf("the pods on bridge %s can bypass the rules in the other IP family; set both "+
			"net.bridge.bridge-nf-call-iptables and net.bridge.bridge-nf-call-ip6tables to 1", link.Name)
	case isOpen:
		b.onlySelected = true
		b.problem = fmt.Sprintf("bridge %s may also lead to other machines, so its pods can use link-local and other "+
			"unlisted addresses; name it in Config.PodLinks if it has only this node's pods, or %s",
			link.Name, guardFromInside)
	}

	return b, b.problem != ""
}

func (r *linkReport) addLink(b bypass, u *linkUse) {
	r.selected += u.selected
	if b.onlySelected {
		r.pods += u.selected
	} else {
		r.pods += u.pods
	}

	if b.problem != "" {
		r.problems = append(r.problems, b.problem)
	}
}

// reportStrays counts the pods that can bypass the table by another address than their first.
func (l *podLinks) reportStrays(bypasses map[links.Link]bypass) {
	isExposed := func(a netip.Addr) bool {
		x := l.addrs[a]
		b, ok := bypasses[x.link]
		return ok && (x.link.Name != "" || x.overdue) && b.appliesTo(x.pod)
	}

	for a := range l.strays {
		p := l.addrs[a].pod
		if first := slices.IndexFunc(p.claimed, isExposed); first > 0 && p.claimed[first] == a {
			l.report.pods++
			if isSelected(p) {
				l.report.selected++
			}
		}
	}
}

func checkPodLinks(f *validator, patterns, pods []string) {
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
}
