package links

import (
	"cmp"
	"errors"
	"fmt"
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

func (w *Watcher) readMap() (*Map, error) {
	routes, err := w.readRoutes()
	if err != nil {
		return nil, fmt.Errorf("listing routes: %w", err)
	}

	all, err := listCompletely(w.requests.Links)
	if err != nil {
		return nil, fmt.Errorf("listing interfaces: %w", err)
	}

	names := map[uint32]string{}
	for _, l := range all {
		names[l.Index] = l.Name
	}

	m := &Map{Links: map[uint32]*Link{}, Prefixes: map[netip.Prefix]bool{}}
	for _, l := range all {
		link := &Link{Name: l.Name, Kind: kindOf(l), Master: names[l.Master], NFCalls: l.NFCalls()}
		if w.isWanted(link) {
			m.Links[l.Index] = link
			m.HasBridge = m.HasBridge || link.Kind == Bridge
		}
	}

	for _, r := range routes {
		// A route to one address through a gateway leads to another address of a pod.
		leadsToNeighbours := r.Dst.IsSingleIP() || !r.Gateway.IsValid() && r.Dst.Bits() > 0
		if m.Links[r.Link] == nil || !leadsToNeighbours || r.Dst == linkLocal {
			continue
		}

		m.Prefixes[r.Dst] = true
		if !slices.Contains(m.lengths, r.Dst.Bits()) {
			m.lengths = append(m.lengths, r.Dst.Bits())
		}
	}

	m.Routes = directRoutes(routes, m.Links)
	return m, nil
}

var linkLocal = netip.MustParsePrefix("fe80::/64") // every link has this route

// directRoutes returns Map.Routes. Of the routes to one prefix, the first counts.
func directRoutes(routes []rtnetlink.Route, links map[uint32]*Link) (kept []Route) {
	const minBits = 8 // a wider route is a default route, or a part of one such as 0.0.0.0/1

	var main, others []Route
	for _, r := range routes {
		route := Route{Dst: r.Dst}
		if link := links[r.Link]; link != nil && !r.Gateway.IsValid() {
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
