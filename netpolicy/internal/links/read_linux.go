package links

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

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
	}
	return m, err
}

// device is a link with what Read has learnt about it.
type device struct {
	rtnetlink.Link
	driver     string
	hasDefault bool // a default route uses it
	ports      []*device
}

// leadsToOneGuest reports whether the other end is a network namespace or a virtual machine.
func (d *device) leadsToOneGuest() bool {
	return d.driver == "veth" || d.driver == "netkit" || d.driver == "tun" && d.Type == unix.ARPHRD_ETHER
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

	m := &Map{byPrefix: map[netip.Prefix]*Link{}, Volatile: len(bridges) > 0}
	for _, r := range routes {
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
		case d.Type != unix.ARPHRD_ETHER && d.driver != "netkit":
			link.Kind = Tunnel
		case !d.leadsToOneGuest() || d.hasDefault:
		case r.Dst.Bits() >= r.Dst.Addr().BitLen()-2: // the network is too small for a third machine
			link.Kind = Private
		case d.PeerNamespace >= 0:
			m.Volatile = true
			if w.peerIsIn(d, r.Dst) {
				link.Kind = Private
			}
		}
		m.add(r.Dst, link)
	}

	return m, nil
}

// peerIsIn tells a veth that ends in a pod from one that ends in a switch, whose port has no address of the network.
func (w *Watcher) peerIsIn(d *device, network netip.Prefix) bool {
	addrs, _, _ := w.requests.PeerAddrs(d.PeerNamespace) // without them, the link counts as shared
	return slices.ContainsFunc(addrs, func(a rtnetlink.Addr) bool {
		return a.Link == d.PeerIndex && network.Contains(a.Local)
	})
}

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
		if master := devices[d.Master]; master != nil && d.Flags&unix.IFF_UP != 0 {
			master.ports = append(master.ports, d)
		}
	}

	for _, r := range routes {
		if d := devices[r.Link]; d != nil && isDefault(r) {
			d.hasDefault = true
		}
	}

	return devices, nil
}

// describeBridges returns the bridges by index.
func (w *Watcher) describeBridges(devices map[uint32]*device) (map[uint32]*Link, error) {
	bridges := map[uint32]*Link{}
	for index, d := range devices {
		if d.driver == "bridge" {
			uplink := d.hasDefault || slices.ContainsFunc(d.ports, func(p *device) bool { return !p.leadsToOneGuest() })
			bridges[index] = &Link{Name: d.Name, Kind: Bridge, Ports: len(d.ports), Uplink: uplink}
		}
	}

	if len(bridges) == 0 {
		return nil, nil
	}

	filtered, err := w.filteredBridges()
	for _, b := range bridges {
		b.Filtered = filtered[b.Name]
	}
	return bridges, err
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
