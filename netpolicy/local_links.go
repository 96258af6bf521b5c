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

// podLinks groups the guarded addresses by their links. From that follow the links that the table closes, and the pods
// that it cannot protect.
type podLinks struct {
	topology *links.Map
	readErr  error // why topology may be outdated
	prefixes []netip.Prefix
	addrs    map[netip.Addr]linkedAddr
	uses     map[links.Link]*linkUse // the zero Link stands for none

	// As of the last update.
	sets   []nft.Set
	report linkReport
}

// linkedAddr is a guarded address, and how it counts.
type linkedAddr struct {
	pod     *podInfo
	since   time.Time
	link    links.Link
	outside bool // of PodPrefixes
	overdue bool // it has no link, and should have one
}

// linkUse counts what is behind one link. A pod counts with its first address.
type linkUse struct {
	addrs          [len(nft.IPFamilies)]int
	restricted     [numDirections]int // addresses whose pods have policies
	outside        int
	pods, selected int
}

// linkReport describes the pods that can bypass the table.
type linkReport struct {
	pods, selected int
	problems       []string
}

func newPodLinks() *podLinks {
	return &podLinks{
		topology: &links.Map{},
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
	if p == nil {
		delete(l.addrs, a)
		return
	}

	if !had || x.pod.key != p.key {
		x.since = time.Now()
	}

	x.pod, x.link = p, links.Link{}
	if link := l.topology.To(a); link != nil {
		x.link = *link
	}

	x.overdue = x.link.Name == "" && (p.pod.Ready || time.Since(x.since) > connectGrace)
	x.outside = !slices.ContainsFunc(l.prefixes, func(prefix netip.Prefix) bool { return prefix.Contains(a) })
	l.addrs[a] = x
	l.count(a, x, 1)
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
	if x.outside {
		use.outside += by
	}

	for d := range numDirections {
		if x.pod.hasPolicies(d) {
			use.restricted[d] += by
		}
	}

	if a == x.pod.claimed[0] {
		use.pods += by
		if x.pod.hasPolicies(dirIngress) || x.pod.hasPolicies(dirEgress) {
			use.selected += by
		}
	}

	if *use == (linkUse{}) {
		delete(l.uses, x.link)
	}
}

// recount follows a change of topology or prefixes, and the passing of connectGrace.
func (l *podLinks) recount() {
	for a, x := range l.addrs {
		l.setPod(a, x.pod)
	}
}

// isSettled reports whether only an event or a commit can change the outcome.
func (l *podLinks) isSettled() bool {
	for _, x := range l.addrs {
		if x.link.Name == "" && !x.overdue || x.link.Kind != links.Private && l.topology.Volatile {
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

	for link, use := range l.uses {
		for _, name := range use.setsOf(link, t) {
			set := plan.Set(name)
			set.Elements = append(set.Elements, nft.Element{Key: string(nft.Bytes(nil).IfName(link.Name))})
		}
		l.report.addLink(link, use, t)
	}
	slices.Sort(l.report.problems)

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

func (l *podLinks) fillSets(plan *nft.Plan) {
	for _, set := range l.sets {
		plan.Set(set.Name).Elements = slices.Clone(set.Elements)
	}
}

func (u *linkUse) isRestricted() bool { return u.restricted != [numDirections]int{} }

// hasStrangers reports whether a bridge seems to have more than the guarded pods, which must keep their addresses.
func (u *linkUse) hasStrangers(bridge links.Link) bool { return bridge.Ports > u.pods && u.outside > 0 }

// setsOf returns the names of the sets that the link belongs in. The rules cannot tell the ports of a bridge apart, so
// one pod's policies close the bridge to the unlisted addresses of all.
func (u *linkUse) setsOf(link links.Link, t *rules.Target) (names []string) {
	closed := rules.ClosedLinks
	switch {
	case t.NamesLink(link.Name): // it has rules of its own
		return nil
	case link.Kind == links.Private:
		names = append(names, rules.SetPodLinks)
	case link.Kind != links.Bridge || link.Uplink || !u.isRestricted():
		return nil
	case u.hasStrangers(link):
		closed = rules.MixedLinks
	default:
		names = append(names, rules.SetPodLinks)
	}

	for d := range numDirections {
		if u.restricted[d] > 0 {
			names = append(names, closed(d))
		}
	}

	return names
}

const guardFromInside = "guard such pods from inside, with Config.Pods"

// addLink reports the pods of a link if they can bypass the table.
func (r *linkReport) addLink(link links.Link, u *linkUse, t *rules.Target) {
	add := func(pods int, format string, args ...any) {
		r.pods += pods
		r.selected += u.selected
		if format != "" {
			r.problems = append(r.problems, fmt.Sprintf(format, args...))
		}
	}

	isNamed := t.NamesLink(link.Name)
	switch {
	case link.Name == "":
		if len(t.PodLinks) == 0 { // otherwise they are known to get one
			add(u.pods, "some pods are on no link of this node, so their packets may bypass the rules; "+
				"add a route to each, or %s", guardFromInside)
		}
	case link.Kind == links.Shared && !isNamed:
		add(u.pods, "the pods behind %s are reached without crossing this node, as with macvlan or ipvlan; %s",
			link.Name, guardFromInside)
	case link.Kind != links.Bridge || link.Ports == 0:
	case u.addrs[0] > 0 && !link.Filtered[0] || u.addrs[1] > 0 && !link.Filtered[1]:
		add(u.pods, "") // the check of the host names the sysctl
	case !u.isRestricted():
	case !link.Filtered[0] || !link.Filtered[1]:
		add(u.selected, "the pods on bridge %s can bypass the rules in the other IP family; set both "+
			"net.bridge.bridge-nf-call-iptables and net.bridge.bridge-nf-call-ip6tables to 1", link.Name)
	case isNamed:
	case link.Uplink:
		add(u.selected, "bridge %s also leads to other machines, so its pods can use link-local and other unlisted "+
			"addresses; %s", link.Name, guardFromInside)
	case u.hasStrangers(link):
		add(u.selected, "bridge %s has more ports than pods, so its pods can use unlisted addresses; "+
			"add its networks to Config.PodPrefixes, or %s", link.Name, guardFromInside)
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
