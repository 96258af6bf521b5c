package links

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// Read returns the present state. After an error, Changed is true.
func (w *Watcher) Read() (*Map, error) {
	w.Changed() // the listing covers the events so far
	w.setChanged(false)

	m, err := w.readMap()
	if err != nil {
		w.setChanged(true)
		return nil, err
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.last = m
	return m, nil
}

// LinkTo returns the link of m by which the kernel routes to a, or nil.
func (w *Watcher) LinkTo(m *Map, a netip.Addr) *Link {
	if !m.Covers(a) {
		return nil
	}

	r, err := w.requests.LookUpRoute(a)
	if err != nil || r.Type != rtnetlink.Unicast {
		return nil
	}
	return m.Links[r.Link]
}

// IsOutdated is Changed, and also looks for guests that have come or gone since m was read, which causes no event.
func (w *Watcher) IsOutdated(m *Map) bool {
	if w.Changed() {
		return true
	}
	if w.groups == nil {
		return false
	}

	users, err := w.groups.readUsers()
	return err != nil || !maps.Equal(users, m.groupUsers) // Read reports the error
}

// HasPortTo reports whether a port of a bridge leads to a namespace with one of addrs. So may a port behind which the
// node cannot look, such as a virtual machine's. An address that comes or goes there causes no event.
func (w *Watcher) HasPortTo(bridge *Link, addrs []netip.Addr) bool {
	isListed := func(a rtnetlink.Addr) bool { return slices.Contains(addrs, a.Local) }

	return bridge.hasTaps || slices.ContainsFunc(bridge.portPeers, func(namespace int) bool {
		found, err := listCompletely(func() ([]rtnetlink.Addr, bool, error) { return w.requests.PeerAddrs(namespace) })
		isGone := errors.Is(err, unix.EINVAL)
		return err != nil && !isGone || slices.ContainsFunc(found, isListed)
	})
}

func (w *Watcher) readMap() (*Map, error) {
	routes, err := w.readRoutes()
	if err != nil {
		return nil, fmt.Errorf("listing routes: %w", err)
	}

	all, err := listCompletely(w.requests.Links)
	if err != nil {
		return nil, fmt.Errorf("listing interfaces: %w", err)
	}

	m := &Map{Links: describeLinks(all), Prefixes: map[netip.Prefix]bool{}}
	if err := w.markGuests(m, all); err != nil {
		return nil, fmt.Errorf("looking for macvlans and ipvlans: %w", err)
	}

	for index, link := range m.Links {
		link.IsWanted = w.isWanted(link)
		mayBeBypass := link.HasGuests || link.Kind == Bridge && (link.hasTaps || len(link.portPeers) > 0)
		if link.IsWanted || mayBeBypass && w.groups != nil {
			m.HasBridge = m.HasBridge || link.Kind == Bridge
		} else {
			delete(m.Links, index)
		}
	}

	for _, r := range routes {
		// A route to one address through a gateway leads to another address of a pod.
		leadsToNeighbours := r.Dst.IsSingleIP() || !r.Gateway.IsValid() && r.Dst.Bits() > 0
		if m.Links[r.Link] == nil || !leadsToNeighbours || r.Dst == linkLocal {
			continue
		}

		m.Prefixes[r.Dst] = m.Prefixes[r.Dst] || m.Links[r.Link].IsWanted
		if !slices.Contains(m.lengths, r.Dst.Bits()) {
			m.lengths = append(m.lengths, r.Dst.Bits())
		}
	}

	m.Routes = directRoutes(routes, m.Links)
	return m, nil
}

// describeLinks returns all links by their indexes.
func describeLinks(all []rtnetlink.Link) map[uint32]*Link {
	links := make(map[uint32]*Link, len(all))
	for _, l := range all {
		links[l.Index] = &Link{Name: l.Name, Kind: kindOf(l), NFCalls: l.NFCalls()}
	}

	for _, l := range all {
		link, master := links[l.Index], links[l.Master]
		if master == nil {
			continue
		}

		link.Master = master.Name
		switch {
		case link.Kind != Pair:
		case l.Driver() == "tun":
			master.hasTaps = true
		case l.PeerNamespace >= 0:
			master.portPeers = append(master.portPeers, l.PeerNamespace)
		}
	}

	return links
}

func (w *Watcher) markGuests(m *Map, all []rtnetlink.Link) (err error) {
	if w.groups == nil {
		return nil
	}

	m.groupUsers, err = w.groups.readUsers()
	if err != nil {
		return err
	}

	hasGuests, err := w.groups.findGuests(all, m.groupUsers)
	for index, link := range m.Links {
		link.HasGuests = hasGuests[index]
	}
	return err
}

var linkLocal = netip.MustParsePrefix("fe80::/64") // every link has this route

// directRoutes returns Map.Routes. Of the routes to one prefix, the first counts.
func directRoutes(routes []rtnetlink.Route, links map[uint32]*Link) (kept []Route) {
	const minBits = 8 // a wider route is a default route, or a part of one such as 0.0.0.0/1

	var main, others []Route
	for _, r := range routes {
		route := Route{Dst: r.Dst}
		if link := links[r.Link]; link != nil && link.IsWanted && !r.Gateway.IsValid() {
			route.Link = link.Name
		}

		switch {
		case r.Dst.Bits() < minBits || r.Dst.Addr().IsMulticast():
		case r.Main:
			main = append(main, route)
		case route.Link != "": // another table, such as a VPN's, takes no address from a link
			others = append(others, route)
		}
	}

	all := slices.Concat(main, others)
	slices.SortStableFunc(all, func(a, b Route) int { return a.Dst.Compare(b.Dst) })

	var outer netip.Prefix
	for _, r := range slices.CompactFunc(all, func(a, b Route) bool { return a.Dst == b.Dst }) {
		if r.Link != "" && !outer.Overlaps(r.Dst) {
			outer = r.Dst
		}
		if outer.Overlaps(r.Dst) {
			kept = append(kept, r)
		}
	}

	return kept
}

// readRoutes returns the unicast routes of both families, the lowest metric first.
func (w *Watcher) readRoutes() (all []rtnetlink.Route, _ error) {
	for _, family := range []rtnetlink.Family{rtnetlink.IPv4, rtnetlink.IPv6} {
		routes, err := listCompletely(func() ([]rtnetlink.Route, bool, error) {
			return w.requests.Routes(family, rtnetlink.Unicast, 0)
		})
		if err != nil {
			return nil, err
		}
		all = append(all, routes...)
	}

	slices.SortStableFunc(all, func(a, b rtnetlink.Route) int { return cmp.Compare(a.Metric, b.Metric) })
	return all, nil
}

func kindOf(l rtnetlink.Link) Kind {
	switch driver := l.Driver(); {
	case driver == "bridge":
		return Bridge
	case driver == "veth", driver == "netkit", driver == "tun" && l.Type == unix.ARPHRD_ETHER:
		return Pair
	case l.Type != unix.ARPHRD_ETHER && l.Flags&(unix.IFF_BROADCAST|unix.IFF_LOOPBACK) == 0:
		return Tunnel
	}

	return Shared
}

var errKeepsChanging = errors.New("the list keeps changing")

// listCompletely repeats a listing that a change has interrupted: a link that it missed would not be checked.
func listCompletely[T any](list func() ([]T, bool, error)) ([]T, error) {
	for range 10 {
		if all, complete, err := list(); complete || err != nil {
			return all, err
		}
	}
	return nil, errKeepsChanging
}
