package links

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mdlayher/netlink"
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

	w.watchNetworks(m.Routes)
	return m, nil
}

// device is a link with what Read has learnt about it.
type device struct {
	rtnetlink.Link
	driver     string
	hasDefault bool // a default route uses it
	hasGateway bool // a route to another network does
	ports      []*device
}

// mayLeadToGuest reports whether the other end can be a network namespace or a virtual machine.
func (d *device) mayLeadToGuest() bool {
	return d.driver == "veth" || d.driver == "netkit" || d.driver == "tun" && d.Type == unix.ARPHRD_ETHER
}

// isConnected is false for a link that is down, and for the veth of a pod that is being set up or torn down.
func (d *device) isConnected(devices map[uint32]*device) bool {
	if d.driver != "veth" {
		return d.Flags&unix.IFF_UP != 0
	}

	// A namespace loses its ID before its links.
	local := devices[d.PeerIndex]
	hasPeer := d.PeerNamespace >= 0 || local != nil && local != d && local.PeerIndex == d.Index
	return hasPeer && d.Flags&unix.IFF_LOWER_UP != 0
}

func (w *Watcher) readMap() (*Map, error) {
	routes, err := w.readRoutes()
	if err != nil {
		return nil, fmt.Errorf("listing routes: %w", err)
	}

	devices, err := w.readDevices(routes)
	if err != nil {
		return nil, fmt.Errorf("listing interfaces: %w", err)
	}

	bridges, err := w.describeBridges(devices)
	if err != nil {
		return nil, fmt.Errorf("reading the settings of bridges: %w", err)
	}

	m := &Map{byPrefix: map[netip.Prefix]*Link{}, Routes: directRoutes(routes, devices), Volatile: len(bridges) > 0}
	isShared := map[string]bool{}
	for _, r := range routes {
		if isUnreachable(r) {
			m.add(r.Dst, &Link{Kind: Unreachable})
		}

		d := devices[r.Link]
		if d == nil || !leadsToNeighbours(r) {
			continue
		}

		if bridge := bridges[r.Link]; bridge != nil {
			m.add(r.Dst, bridge)
			continue
		}

		link := &Link{Name: d.Name, Kind: Shared}
		switch {
		case d.Type != unix.ARPHRD_ETHER && d.driver != "netkit" && d.Flags&(unix.IFF_BROADCAST|unix.IFF_LOOPBACK) == 0:
			link.Kind = Tunnel
		case !d.mayLeadToGuest() || d.hasDefault:
		case r.Dst.Bits() >= r.Dst.Addr().BitLen()-2: // the network is too small for a third machine
			link.Kind = Private
		case d.PeerNamespace < 0:
			link.Kind = Opaque
		default:
			m.Volatile = true
			if addrs, isGuest, _ := w.readGuest(d); slices.ContainsFunc(addrs, r.Dst.Contains) {
				link.Kind = Private
			} else if isGuest {
				link.Kind = Opaque
			}
		}
		m.add(r.Dst, link)
		isShared[d.Name] = isShared[d.Name] || link.Kind == Shared
	}

	// A route to one address does not make the way to a switch private.
	for _, link := range m.byPrefix {
		if isShared[link.Name] {
			link.Kind = Shared
		}
	}

	return m, nil
}

// directRoutes returns Map.Routes. Of the routes to one prefix, the first counts.
func directRoutes(routes []rtnetlink.Route, devices map[uint32]*device) (kept []Route) {
	const minBits = 8 // a wider route is a default route, or a part of one such as 0.0.0.0/1

	var all []Route
	for _, r := range routes {
		route := Route{Dst: r.Dst}
		if d := devices[r.Link]; d != nil && r.Type == rtnetlink.Unicast && !r.Gateway.IsValid() {
			route.Link = d.Name
		}
		if r.Dst.Bits() >= minBits && !r.Dst.Addr().IsMulticast() {
			all = append(all, route)
		}
	}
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

// readGuest returns the addresses at the other end of a veth, except link-local ones. isGuest is false if that end is
// the port of a switch, or cannot be seen.
func (w *Watcher) readGuest(d *device) (addrs []netip.Addr, isGuest bool, _ error) {
	if !d.mayLeadToGuest() || d.PeerNamespace < 0 {
		return nil, false, nil
	}

	all, _, err := w.requests.PeerAddrs(d.PeerNamespace)
	for _, a := range all {
		if a.Link == d.PeerIndex && !a.Local.IsLinkLocalUnicast() {
			addrs = append(addrs, a.Local)
		}
	}
	if err != nil || len(addrs) > 0 {
		return addrs, err == nil, err
	}

	peer, err := w.requests.PeerLink(d.Link)
	return nil, err == nil && peer.Master == 0, err
}

func isUnreachable(r rtnetlink.Route) bool { return r.Type == unix.RTN_UNREACHABLE && r.Dst.Bits() > 0 }

func isDefault(r rtnetlink.Route) bool { return r.Type == rtnetlink.Unicast && r.Dst.Bits() == 0 }

// leadsToNeighbours also holds for a route to one address through a gateway, which is another address of a pod.
func leadsToNeighbours(r rtnetlink.Route) bool {
	if r.Type != rtnetlink.Unicast || isDefault(r) {
		return false
	}
	return r.Dst.IsSingleIP() || !r.Gateway.IsValid() && !r.Dst.Addr().IsLinkLocalUnicast()
}

// readRoutes returns the routes of both families, the lowest metric first.
func (w *Watcher) readRoutes() (all []rtnetlink.Route, _ error) {
	for _, family := range []rtnetlink.Family{rtnetlink.IPv4, rtnetlink.IPv6} {
		for _, kind := range []rtnetlink.RouteType{rtnetlink.Unicast, unix.RTN_UNREACHABLE} {
			routes, err := listCompletely(func() ([]rtnetlink.Route, bool, error) {
				return w.requests.Routes(family, kind, 0)
			})
			if err != nil {
				return nil, err
			}
			all = append(all, routes...)
		}
	}

	slices.SortStableFunc(all, func(a, b rtnetlink.Route) int { return cmp.Compare(a.Metric, b.Metric) })
	return all, nil
}

// readDevices returns the links by index.
func (w *Watcher) readDevices(routes []rtnetlink.Route) (map[uint32]*device, error) {
	list, err := listCompletely(w.requests.Links)
	if err != nil {
		return nil, err
	}

	devices := map[uint32]*device{}
	for _, l := range list {
		devices[l.Index] = &device{Link: l, driver: driverOf(l)}
	}

	for _, d := range devices {
		if master := devices[d.Master]; master != nil && d.isConnected(devices) {
			master.ports = append(master.ports, d)
		}
	}

	for _, r := range routes {
		if d := devices[r.Link]; d != nil {
			d.hasDefault = d.hasDefault || isDefault(r)
			d.hasGateway = d.hasGateway || isDefault(r) || r.Gateway.IsValid() && !r.Dst.IsSingleIP()
		}
	}

	return devices, nil
}

// describeBridges returns the bridges by index.
func (w *Watcher) describeBridges(devices map[uint32]*device) (map[uint32]*Link, error) {
	bridges, blankSince := map[uint32]*Link{}, map[uint32]time.Time{}
	for index, d := range devices {
		if d.driver == "bridge" {
			bridges[index] = &Link{Name: d.Name, Kind: Bridge, Ports: w.readPorts(d, blankSince), Gateway: d.hasGateway}
		}
	}
	w.blankSince = blankSince

	if len(bridges) == 0 {
		return nil, nil
	}

	filtered, err := w.filteredBridges()
	for _, b := range bridges {
		b.Filtered = filtered[b.Name]
	}
	return bridges, err
}

// readPorts adds the blank ports to blankSince.
func (w *Watcher) readPorts(bridge *device, blankSince map[uint32]time.Time) *Ports {
	ports := &Ports{Addrs: map[netip.Addr]bool{}}
	for _, d := range bridge.ports {
		addrs, isGuest, err := w.readGuest(d)
		switch {
		case errors.Is(err, unix.ENODEV), errors.Is(err, unix.EINVAL): // the link or its namespace has just gone
		case !isGuest:
			ports.Opaque++
		case len(addrs) == 0:
			since, wasBlank := w.blankSince[d.Index]
			if !wasBlank && w.blankSince != nil {
				since = time.Now()
			}
			blankSince[d.Index] = since

			if ports.Blank == 0 || since.Before(ports.BlankSince) {
				ports.BlankSince = since
			}
			ports.Blank++
		default:
			ports.Guests = append(ports.Guests, addrs)
		}

		for _, a := range addrs {
			ports.Addrs[a] = true
		}
	}

	return ports
}

func driverOf(l rtnetlink.Link) string {
	attrs, err := netlink.NewAttributeDecoder(l.Info)
	for err == nil && attrs.Next() {
		if attrs.Type() == unix.IFLA_INFO_KIND {
			return attrs.String()
		}
	}
	return ""
}

var errKeepsChanging = errors.New("the list keeps changing")

// listCompletely repeats a listing that a change has interrupted: a link that it missed would lose its rules.
func listCompletely[T any](list func() ([]T, bool, error)) ([]T, error) {
	for range 10 {
		if all, complete, err := list(); complete || err != nil {
			return all, err
		}
	}
	return nil, errKeepsChanging
}
