package announce

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func logTo(b *bytes.Buffer) *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

// fakeTransport is an in-memory transport.
type fakeTransport struct {
	incoming chan message
	changed  chan error
	closed   chan struct{}

	mu      sync.Mutex
	all     []link
	fault   error
	sent    []packet
	members map[linkAddr]bool
}

func newFake(links ...link) *fakeTransport {
	return &fakeTransport{
		incoming: make(chan message),
		changed:  make(chan error),
		closed:   make(chan struct{}),
		all:      links,
		members:  map[linkAddr]bool{},
	}
}

func (f *fakeTransport) listLinks() ([]link, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.all), f.fault
}

func (f *fakeTransport) changeLinks(fault error, links ...link) {
	f.mu.Lock()
	f.all, f.fault = links, fault
	f.mu.Unlock()
	f.changed <- nil
	synctest.Wait()
}

func (f *fakeTransport) joinGroup(g netip.Addr, l int) error {
	f.members[linkAddr{g, l}] = true
	return nil
}

func (f *fakeTransport) leaveGroup(g netip.Addr, l int) { delete(f.members, linkAddr{g, l}) }

func (f *fakeTransport) forgetNeighbour(netip.Addr, int) {}

func (f *fakeTransport) sendPacket(p packet) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sent = append(f.sent, p)
	return nil
}

// drainSent counts the packets sent since the last call, by address and MAC.
func (f *fakeTransport) drainSent(t *testing.T) map[string]int {
	t.Helper()
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()

	n := map[string]int{}
	for _, p := range f.sent {
		m, ok := parseARP(p.data)
		if p.ipv6 {
			m, ok = parseND(p.data, mac{})
		}
		if !ok {
			t.Errorf("said %v", p)
		}
		n[m.claimed.String()+" "+m.from.String()]++
	}

	f.sent = nil
	return n
}

func (f *fakeTransport) receiveMessage(ipv6 bool) (message, error) {
	if ipv6 {
		<-f.closed
		return message{}, net.ErrClosed
	}

	select {
	case m := <-f.incoming:
		return m, nil
	case <-f.closed:
		return message{}, net.ErrClosed
	}
}

func (f *fakeTransport) waitLinkChange() error {
	select {
	case err := <-f.changed:
		return err
	case <-f.closed:
		return net.ErrClosed
	}
}

func (f *fakeTransport) close() error {
	close(f.closed)
	return nil
}

func eth(index int, name string, last byte, networks ...string) link {
	l := link{index: index, name: name, mac: mac{2, 0, 0, 0, 0, last}, active: true}
	for _, n := range networks {
		l.networks = append(l.networks, netip.MustParsePrefix(n))
	}
	return l
}

func addrs(all ...string) (out []netip.Addr) {
	for _, a := range all {
		out = append(out, netip.MustParseAddr(a))
	}
	return out
}

func expect(t *testing.T, what string, got, want map[string]int) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("%s: said %v, want %v", what, got, want)
	}
	for k := range want {
		if got[k] != want[k] {
			t.Fatalf("%s: said %v, want %v", what, got, want)
		}
	}
}

const (
	mac1 = " 02:00:00:00:00:01"
	mac2 = " 02:00:00:00:00:02"
)

// TestAnnouncements checks which announcements are sent, when and where. An IPv4 announcement is two packets.
func TestAnnouncements(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		one, two := eth(1, "one", 1, "10.0.0.0/24", "fd00::/64"), eth(2, "two", 2, "10.1.0.0/24")
		f := newFake(one, two)

		a, err := startAnnouncer(Config{}, f)
		if err != nil {
			t.Fatal(err)
		}
		defer a.Close()

		set := func(all ...string) {
			t.Helper()
			if err := a.Set(t.Context(), addrs(all...)); err != nil {
				t.Fatal(err)
			}
		}

		time.Sleep(time.Minute)
		expect(t, "without an address", f.drainSent(t), nil)

		set("10.0.0.5", "fd00::5", "10.1.0.5", "192.0.2.5")
		expect(t, "at once", f.drainSent(t), map[string]int{
			"10.0.0.5" + mac1: 2,
			"fd00::5" + mac1:  1,
			"10.1.0.5" + mac2: 2,
		})

		time.Sleep(time.Minute)
		expect(t, "repeated", f.drainSent(t), map[string]int{
			"10.0.0.5" + mac1: 8,
			"fd00::5" + mac1:  4,
			"10.1.0.5" + mac2: 8,
		})

		if s := a.Stats(); s.Addrs != 4 || s.Silent != 1 || s.Interfaces != 2 || s.Announced != 15 {
			t.Errorf("%+v", s)
		}

		set("10.0.0.5", "fd00::5", "10.1.0.5", "192.0.2.5")
		time.Sleep(time.Minute)
		expect(t, "the same again", f.drainSent(t), nil)

		set("10.0.0.5", "10.0.0.6")
		time.Sleep(1500 * time.Millisecond)
		expect(t, "one more", f.drainSent(t), map[string]int{"10.0.0.6" + mac1: 4})
		set("10.0.0.5")
		time.Sleep(time.Minute)
		expect(t, "taken away again", f.drainSent(t), nil)

		moved := one
		moved.mac[5] = 9
		f.changeLinks(nil, moved, two)
		time.Sleep(time.Minute)
		expect(t, "another MAC", f.drainSent(t), map[string]int{"10.0.0.5 02:00:00:00:00:09": 10})
		moved.carrierChanges += 2
		f.changeLinks(nil, moved, two)
		time.Sleep(time.Minute)
		expect(t, "a short loss of carrier", f.drainSent(t), map[string]int{"10.0.0.5 02:00:00:00:00:09": 10})
		down := one
		down.active = false
		f.changeLinks(nil, down, two)
		time.Sleep(time.Minute)
		f.changeLinks(errors.New("no memory"))
		time.Sleep(time.Minute)
		expect(t, "down", f.drainSent(t), nil)
		f.mu.Lock()
		f.all, f.fault = []link{one, two}, nil // it keeps retrying
		f.mu.Unlock()

		time.Sleep(time.Minute)
		expect(t, "up again", f.drainSent(t), map[string]int{"10.0.0.5" + mac1: 10})
		if len(f.members) != 0 {
			t.Errorf("still in groups %v", f.members)
		}
	})
}

// After Set returns, no packet is sent for a removed address, however many requests are in flight.
func TestNoPacketAfterRemoval(t *testing.T) {
	f := newFake(eth(1, "one", 1, "10.0.0.0/24"))
	a, err := startAnnouncer(Config{}, f)
	if err != nil {
		t.Fatal(err)
	}

	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for {
				select {
				case f.incoming <- message{
					link:   1,
					from:   mac{2, 9},
					ip:     addrs("10.0.0.9")[0],
					target: addrs("10.0.0.5")[0],
				}:
				case <-f.closed:
					return
				}
			}
		})
	}

	count := func() int {
		f.mu.Lock()
		defer f.mu.Unlock()
		return len(f.sent)
	}

	for range scale.N(2000) {
		if err := a.Set(t.Context(), addrs("10.0.0.5")); err != nil {
			t.Fatal(err)
		}
		if err := a.Set(t.Context(), nil); err != nil {
			t.Fatal(err)
		}

		n := count()
		for range 10 {
			if _, err := a.Stats(), a.Set(t.Context(), nil); err != nil {
				t.Fatal(err)
			}
		}

		if m := count(); m != n {
			t.Fatalf("%d packets after Set", m-n)
		}
	}

	if err := a.Set(t.Context(), addrs("10.0.0.5")); err != nil {
		t.Fatal(err)
	}

	for a.Stats().Answered == 0 { // requests must be in flight for the rest to mean anything
		time.Sleep(time.Millisecond)
	}

	a.Close()
	n := count()
	wg.Wait()
	if m := count(); m != n || a.Stats().Answered == 0 {
		t.Errorf("%d packets after Close, %+v", m-n, a.Stats())
	}
}

func TestRequestsAndConflicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(eth(1, "one", 1, "10.0.0.0/24", "fd00::/64"), eth(2, "two", 2, "10.0.0.0/24"),
			eth(3, "other", 3, "10.3.0.0/24"))
		var reported []Conflict

		a, err := startAnnouncer(Config{Notify: func(c Conflict) { reported = append(reported, c) }}, f)
		if err != nil {
			t.Fatal(err)
		}
		defer a.Close()

		all := addrs("10.0.0.5", "fd00::5", "10.0.0.9", "::")
		ours, ours6, other, nobody := all[0], all[1], all[2], all[3]
		if err := a.Set(t.Context(), all[:2]); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Minute)
		f.drainSent(t)

		far := mac{2, 0xff}
		for _, c := range []struct {
			what      string
			in        message
			said      string
			conflicts int
		}{
			{"a question", message{link: 1, from: far, ip: other, target: ours}, ours.String() + mac1, 0},
			{"on a second interface in the subnet", message{link: 2, from: far, ip: other, target: ours}, "", 0},
			{"on one without that network", message{link: 3, from: far, ip: other, target: ours}, "", 0},
			{"for another address", message{link: 1, from: far, ip: other, target: other}, "", 0},
			{"IPv6", message{link: 1, from: far, ip: ours6.Next(), target: ours6}, ours6.String() + mac1, 0},
			{"is it free?", message{link: 1, from: far, ip: nobody, target: ours6}, ours6.String() + mac1, 0},
			{"a claim", message{link: 1, from: far, ip: ours, claimed: ours}, "", 1},
			{"again", message{link: 1, from: far, ip: ours, claimed: ours}, "", 1},
			{"a claim to another address", message{link: 1, from: far, ip: other, claimed: other}, "", 0},
			{"our own, heard on the other interface", message{link: 2, from: mac{2, 0, 0, 0, 0, 1}, ip: ours, claimed: ours}, "", 0},
		} {
			before := a.Stats().Conflicts
			f.incoming <- c.in
			synctest.Wait()

			to := far
			if c.in.ip == nobody { // the sender has no address yet
				to = mac{0x33, 0x33, 0, 0, 0, 1}
			}
			if len(f.sent) > 0 && f.sent[0].to != to {
				t.Errorf("%s: told %s, want %s", c.what, f.sent[0].to, to)
			}

			said := f.drainSent(t)
			if len(said) > 1 || c.said == "" && len(said) > 0 || c.said != "" && said[c.said] != 1 {
				t.Errorf("%s: said %v, want %q", c.what, said, c.said)
			}

			if n := a.Stats().Conflicts - before; n != uint64(c.conflicts) {
				t.Errorf("%s: %d conflicts", c.what, n)
			}
		}

		if len(reported) != 1 || reported[0].Addr != ours || reported[0].Interface != "one" ||
			reported[0].MAC.String() != far.String() {
			t.Errorf("told %v", reported)
		}

		time.Sleep(11 * time.Second)
		f.incoming <- message{link: 1, from: far, ip: ours, claimed: ours}
		synctest.Wait()
		if len(reported) != 2 {
			t.Errorf("told %d times, want once more after a while", len(reported))
		}
	})
}

func TestFault(t *testing.T) {
	f := newFake()
	a, err := startAnnouncer(Config{}, f)
	if err != nil {
		t.Fatal(err)
	}
	if a.Err() != nil {
		t.Error(a.Err())
	}

	broken := errors.New("broken")
	f.changed <- broken
	<-a.Done()
	if err := a.Err(); !errors.Is(err, broken) || errors.Is(err, clusterparts.ErrClosed) {
		t.Error(err)
	}
	if err := a.Set(t.Context(), nil); !errors.Is(err, broken) {
		t.Error(err)
	}

	if err := a.Close(); err != nil {
		t.Error(err)
	}

	f = newFake()
	f.fault = broken
	if _, err := startAnnouncer(Config{}, f); !errors.Is(err, broken) {
		t.Error(err)
	}
	<-f.closed
}

func TestMisuse(t *testing.T) {
	var field *clusterparts.FieldError
	if _, err := Open(Config{Interfaces: []string{"eth0", ""}}); !errors.As(err, &field) ||
		field.Path != "Interfaces[1]" {
		t.Error(err)
	}
	if _, err := Open(Config{NetNS: "/nowhere"}); !errors.As(err, &field) || field.Path != "NetNS" {
		t.Error(err)
	}

	a, err := startAnnouncer(Config{}, newFake(eth(1, "one", 1, "10.0.0.0/24")))
	if err != nil {
		t.Fatal(err)
	}

	all := append(addrs("10.0.0.5", "127.0.0.1", "fe80::1", "::ffff:10.0.0.6", "224.0.0.1", "0.0.0.0"), netip.Addr{})
	err = a.Set(t.Context(), all)

	joined, ok := err.(interface{ Unwrap() []error })
	if !ok || len(joined.Unwrap()) != len(all)-1 || !errors.As(err, &field) || field.Path != "addrs[1]" {
		t.Error(err)
	}

	if n := a.Stats().Addrs; n != 1 {
		t.Errorf("%d addresses, want the good one", n)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := a.Set(ctx, nil); !errors.Is(err, context.Canceled) || a.Stats().Addrs != 1 {
		t.Error(err)
	}

	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			if err := a.Close(); err != nil {
				t.Error(err)
			}
		})
	}

	wg.Wait()
	if err := a.Set(t.Context(), nil); !errors.Is(err, clusterparts.ErrClosed) ||
		!errors.Is(a.Err(), clusterparts.ErrClosed) {
		t.Error(err, a.Err())
	}
}

type transportWithoutGroups struct{ *fakeTransport }

func (transportWithoutGroups) joinGroup(netip.Addr, int) error { return errors.ErrUnsupported }

func TestUnjoinedGroupsAreCounted(t *testing.T) {
	a, err := startAnnouncer(Config{}, transportWithoutGroups{newFake(eth(1, "one", 1, "fd00::/64"))})
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()

	for _, all := range [][]netip.Addr{addrs("fd00::5", "fd00::6"), nil} {
		if err := a.Set(t.Context(), all); err != nil || a.Stats().Unjoined != len(all) {
			t.Errorf("%v: %+v, %v", all, a.Stats(), err)
		}
	}
}
