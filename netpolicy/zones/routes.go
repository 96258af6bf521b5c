package zones

import (
	"fmt"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// addrKind is the type of an address in the routing table.
type addrKind uint8

const (
	addrRemote addrKind = iota // another machine's
	addrLocal                  // this machine's
	addrGroup                  // broadcast, anycast and multicast
)

// route is the result of a route lookup.
type route struct {
	kind  addrKind
	via   string // the interface
	known bool   // false: there is no route
}

// cachedRouteLookup returns a lookup function for one pass over the flows, to find their interfaces: conntrack does not
// record them. The first lookup of an address takes some 15 µs.
func cachedRouteLookup(c *rtnetlink.Conn) (func(netip.Addr) route, error) {
	links, _, err := c.Links()
	if err != nil {
		return nil, fmt.Errorf("listing interfaces: %w", err)
	}

	names := map[uint32]string{}
	for _, l := range links {
		names[l.Index] = l.Name
	}

	asked := map[netip.Addr]route{}
	return func(a netip.Addr) route {
		w, ok := asked[a]
		if !ok {
			w = queryRoute(c, a, names)
			asked[a] = w
		}
		return w
	}, nil
}

func queryRoute(c *rtnetlink.Conn, a netip.Addr, linkNames map[uint32]string) route {
	r, err := c.LookUpRoute(a)
	if err != nil {
		return route{}
	}

	w := route{via: linkNames[r.Link], known: true}
	switch r.Type {
	case rtnetlink.Unicast:
		w.known = !a.Is6() || !a.IsLinkLocalUnicast() // a link-local address may exist behind every interface
	case rtnetlink.Local:
		w.kind = addrLocal
	case rtnetlink.Broadcast, rtnetlink.Anycast, rtnetlink.Multicast:
		w.kind = addrGroup
	default:
		return route{}
	}

	return w
}
