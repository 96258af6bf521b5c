package proxy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// An address is local as soon as it is added, and no longer once it is removed.
func TestLocalAddrs(t *testing.T) {
	leak.Check(t)
	n := nstest.New(t)
	h := n.Host("node")
	n.Link(h, n.Host("other"))
	h.Addr("lo", "10.9.0.1/24")
	h.Route("default", "10.9.0.1")

	c, err := openLocalAddrs(h.Path())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	check := func(addr string, want bool) {
		t.Helper()
		if got := c.localAddrChecker()(netip.MustParseAddr(addr)); got != want {
			t.Errorf("%s is the machine's own: %v", addr, got)
		}
	}

	for _, a := range []string{"10.9.0.1", "127.1.2.3", "255.255.255.255", "::1"} {
		check(a, true)
	}

	for _, a := range []string{"10.9.1.1", "198.51.100.1", "fd09::1"} {
		check(a, false)
	}

	h.Addr("lo", "10.9.1.1/32")
	h.Addr("lo", "fd09::1/128")
	check("10.9.1.1", true)
	if c.listed == 0 || len(c.candidates) == c.listed {
		t.Errorf("%d prefixes, %d of them listed", len(c.candidates), c.listed)
	}

	for end := time.Now().
		Add(labTimeout); !c.localAddrChecker()(netip.MustParseAddr("fd09::1")); time.Sleep(time.Millisecond) {
		if time.Now().After(end) { // the kernel adds it a moment later
			t.Fatal("fd09::1 never becomes the machine's own")
		}
	}

	for i := range 200 { // for most there is a route a moment later
		addr := fmt.Sprintf("fd09::2:%d", i)
		addTentativeAddr(t, h, "other", addr)
		check(addr, true)
	}

	known := len(c.candidates)
	h.Route("10.20.0.0/16", "10.9.0.1")
	check("10.20.0.1", false)
	if len(c.candidates) != known {
		t.Error("routes to others are heard of")
	}

	if err := h.RemoveAddr("lo", netip.MustParsePrefix("10.9.1.1/32")); err != nil {
		t.Fatal(err)
	}
	check("10.9.1.1", false)

	// Overflow the socket's receive buffer.
	if err := c.events.SetReadBuffer(0); err != nil {
		t.Fatal(err)
	}
	for i := range 100 {
		h.Addr("lo", fmt.Sprintf("10.30.0.%d/32", i))
	}
	check("10.30.0.99", true)
	check("10.30.0.100", false)
}

// addTentativeAddr adds an address with duplicate address detection, so it has no route for a second or two.
func addTentativeAddr(t *testing.T, h *nstest.Host, link, addr string) {
	t.Helper()
	c, err := openLocalAddrs(h.Path())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	var index int
	err = h.Do(func() error {
		i, err := net.InterfaceByName(link)
		if err == nil {
			index = i.Index
		}
		return err
	})

	if err != nil {
		t.Fatal(err)
	}

	e := netlink.NewAttributeEncoder()
	e.Bytes(unix.IFA_ADDRESS, netip.MustParseAddr(addr).AsSlice())

	attrs, err := e.Encode()
	if err == nil {
		_, err = c.nl.Execute(netlink.Message{
			Header: netlink.Header{
				Type:  unix.RTM_NEWADDR,
				Flags: netlink.Request | netlink.Acknowledge | netlink.Create,
			},
			Data: append(binary.NativeEndian.AppendUint32([]byte{unix.AF_INET6, 64, 0, 0}, uint32(index)), attrs...),
		})
	}

	if err != nil {
		t.Fatal(err)
	}
}

// A service whose virtual IP is a node address or a broadcast address does not block other ports of that address.
func TestKernelOwnAddress(t *testing.T) {
	l := newLab(t, 1)
	l.serve(l.node, "10.9.0.1")
	l.serve(l.node, "127.0.0.1")

	p := l.open(Config{})
	for _, a := range []string{"10.9.0.1", "127.0.0.1", "10.9.0.255", "fd09::1", "::1"} {
		s := web(l.endpoints...)
		s.VIPs = []netip.Addr{netip.MustParseAddr("10.96.0.1"), netip.MustParseAddr(a)}
		var fe *clusterparts.FieldError
		if err := p.Set(t.Context(), s); !errors.As(err, &fe) || fe.Path != "spec.clusterIPs[1]" {
			t.Errorf("%s: %v, want a FieldError for spec.clusterIPs[1]", a, err)
		}
	}

	for _, at := range []string{"10.9.0.1:8080", "127.0.0.1:8080"} {
		if _, _, err := askTCP(l.node, at); err != nil {
			t.Errorf("what the node has at %s: %v", at, err)
		}
	}

	l.set(p, web(l.endpoints...)) // covered only by the default route, so not local

	var many []clusterparts.Service
	for i := range 50 { // local addresses among too many VIPs to look up one by one
		s := web(l.endpoints...)
		s.Name, s.VIPs = fmt.Sprintf("s%02d", i), []netip.Addr{netip.AddrFrom4([4]byte{10, 96, 1, byte(i)})}
		many = append(many, s)
	}

	for i, a := range []string{"10.9.0.1", "10.9.0.255", "fd09::1"} {
		many[40+i].VIPs = []netip.Addr{netip.MustParseAddr(a)}
	}

	for name, err := range map[string]error{"Set": p.Set(t.Context(), many...), "Apply": p.Apply(t.Context(), many)} {
		for _, s := range many {
			own := !netip.MustParsePrefix("10.96.0.0/16").Contains(s.VIPs[0])
			if refused := err != nil && strings.Contains(err.Error(), s.Key()); refused != own {
				t.Errorf("%s: %s with %v is refused: %v; %v", name, s.Key(), s.VIPs, refused, err)
			}
		}
	}
}

func TestKernelVIPBecomesLocal(t *testing.T) {
	l := newLab(t, 0)
	p := l.open(Config{})
	l.apply(p, namedService("a", "10.96.0.1"), namedService("b", "10.96.0.2"))

	for i, a := range []string{"10.96.0.1", "10.96.0.2"} { // the second is known only from an event
		l.node.Addr("lo", a+"/32")
		l.serve(l.node, a)
		waitUntil(t, a+" is withheld", func() bool { return p.Stats().Withheld == i+1 })
		if _, _, err := askTCP(l.client, a+":8080"); err != nil {
			t.Errorf("the node's own port: %v", err)
		}
	}
}
