package memnet_test

import (
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
)

func packets(t testing.TB, h *memnet.Host, address string) net.PacketConn {
	t.Helper()
	p, err := h.ListenPacket(t.Context(), "udp", address)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// drain reads packets until none has come for a minute.
func drain(t testing.TB, p net.PacketConn) (got []string) {
	t.Helper()
	buf := make([]byte, 1<<16)
	for {
		p.SetReadDeadline(time.Now().Add(time.Minute))
		k, _, err := p.ReadFrom(buf)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			p.SetReadDeadline(time.Time{})
			return got
		}

		if err != nil {
			t.Fatal(err)
		}

		got = append(got, string(buf[:k]))
	}
}

func TestPackets(t *testing.T) {
	link := memnet.Link{Latency: time.Second, Jitter: -1}
	bubble(t, memnet.Config{Queue: 3, Link: link}, func(t *testing.T, n *memnet.Net) {
		a, b := n.Host("a"), n.Host("b")
		pa, pb := packets(t, a, ":5"), packets(t, b, ":5")
		if _, err := pa.WriteTo([]byte("hello"), pb.LocalAddr()); err != nil {
			t.Fatal(err)
		}

		buf := make([]byte, 3)
		var k int
		var from net.Addr

		var err error
		if d := took(func() { k, from, err = pb.ReadFrom(buf) }); d != time.Second {
			t.Errorf("took %v", d)
		}

		if err != nil || string(buf[:k]) != "hel" || from.String() != "10.77.0.1:5" {
			t.Errorf("read %q from %v, %v; a buffer too short cuts the packet", buf[:k], from, err)
		}

		for i := range 5 {
			pa.WriteTo(fmt.Append(nil, i), pb.LocalAddr())
		}

		if got := drain(t, pb); !slices.Equal(got, []string{"0", "1", "2"}) {
			t.Errorf("of 5 packets a queue of 3 held %q", got)
		}

		_, err = pa.WriteTo(make([]byte, 65508), pb.LocalAddr())
		fails(t, "a packet too long", err, syscall.EMSGSIZE)
		if _, err = pa.WriteTo([]byte("x"), &net.TCPAddr{}); err == nil {
			t.Error("a packet to a TCP address went")
		}
		if _, err = pa.WriteTo([]byte("x"), nil); err == nil {
			t.Error("a packet to nil went")
		}

		_, err = packets(t, a, "127.0.0.1:9").WriteTo([]byte("x"), pb.LocalAddr())
		fails(t, "a packet from loopback to elsewhere", err, syscall.EINVAL)

		c, err := a.DialContext(t.Context(), "udp", "b:5")
		if err != nil {
			t.Fatal(err)
		}

		write(t, c, "hi")
		_, from, err = pb.ReadFrom(buf)
		if err != nil || from.String() != c.LocalAddr().String() {
			t.Errorf("from %v, %v", from, err)
		}

		_, err = c.(net.PacketConn).WriteTo([]byte("x"), pb.LocalAddr())
		fails(t, "WriteTo on a connected socket", err, net.ErrWriteToConnected)
		packets(t, b, ":6").WriteTo([]byte("not for you"), c.LocalAddr())
		pb.WriteTo([]byte("for you"), from)
		read(t, c, "for you")
		pb.Close()
		_, _, err = pb.ReadFrom(buf)
		fails(t, "reading the closed", err, net.ErrClosed)
		write(t, c, "anybody?")
		_, err = c.Read(buf)
		fails(t, "nobody there", err, syscall.ECONNREFUSED)
		c.SetDeadline(time.Now())
		_, err = c.Write([]byte("x"))
		fails(t, "writing after the deadline", err, os.ErrDeadlineExceeded)
		_, err = pa.(net.Conn).Write([]byte("x"))
		fails(t, "writing to nowhere", err, syscall.EDESTADDRREQ)
	})
}

func TestCutDropsPackets(t *testing.T) {
	bubble(t, memnet.Config{Link: memnet.Link{Latency: time.Second}}, func(t *testing.T, n *memnet.Net) {
		a, b := n.Host("a"), n.Host("b")
		pa, pb := packets(t, a, ":5"), packets(t, b, ":5")
		say := func(s string) {
			pa.WriteTo([]byte(s), pb.LocalAddr())
			pb.WriteTo([]byte(s), pa.LocalAddr())
		}

		say("under way at the cut")
		time.Sleep(500 * time.Millisecond)
		n.Cut("a", "b")
		say("during the cut")
		time.Sleep(600 * time.Millisecond)
		n.Mend("a", "b")
		say("after the cut")
		if got := drain(t, pb); !slices.Equal(got, []string{"after the cut"}) {
			t.Errorf("the way that was cut: %q", got)
		}

		if got := drain(t, pa); len(got) != 3 {
			t.Errorf("the other way: %q", got)
		}
	})
}

// fates sends packets in bursts, and returns what arrived.
func fates(t *testing.T, seed uint64, names [2]string, link memnet.Link, others bool) (got []string) {
	bubble(t, memnet.Config{Seed: seed, Link: link, Queue: 5000}, func(t *testing.T, n *memnet.Net) {
		if others { // other traffic must not affect the outcome
			n.Host("other")
			for range 100 {
				packets(t, n.Host("other"), ":0").WriteTo([]byte("x"),
					net.UDPAddrFromAddrPort(addrPort(n.Host(names[1]), 5)))
			}
		}

		pa, pb := packets(t, n.Host(names[0]), ":5"), packets(t, n.Host(names[1]), ":5")
		for i := range 2000 {
			pa.WriteTo(fmt.Append(nil, i), pb.LocalAddr())
			if i%20 == 0 {
				time.Sleep(time.Millisecond)
			}
		}

		got = slices.DeleteFunc(drain(t, pb), func(s string) bool { return s == "x" })
	})

	return got
}

func addrPort(h *memnet.Host, port uint16) netip.AddrPort { return netip.AddrPortFrom(h.Addr(), port) }

func TestChance(t *testing.T) {
	names := [2]string{"a", "b"}
	near := func(what string, got, want float64) {
		t.Helper()
		if math.Abs(got-want) > 0.03 {
			t.Errorf("%s: %.3f, want about %.3f", what, got, want)
		}
	}

	lost := fates(t, 1, names, memnet.Link{Loss: 0.3}, false)
	near("lost", 1-float64(len(lost))/2000, 0.3)
	twice := fates(t, 1, names, memnet.Link{Duplicate: 0.3}, false)
	near("duplicated", float64(len(twice))/2000-1, 0.3)

	inOrder := func(got []string) (inversions int) {
		last := -1
		for _, s := range got {
			var i int
			fmt.Sscan(s, &i)
			if i < last {
				inversions++
			}
			last = max(last, i)
		}

		return inversions
	}

	jittered := fates(t, 1, names, memnet.Link{Latency: time.Millisecond, Jitter: 20 * time.Millisecond}, false)
	if k := inOrder(jittered); k != 0 || len(jittered) != 2000 {
		t.Errorf("jitter alone: %d of %d packets out of order", k, len(jittered))
	}

	mixed := fates(t, 1, names, memnet.Link{Latency: time.Millisecond, Reorder: 0.3}, false)
	if len(mixed) != 2000 {
		t.Errorf("reordering lost or doubled: %d packets of 2000", len(mixed))
	}

	near("overtaken", float64(inOrder(mixed))/2000, 0.3)

	all := memnet.Link{Latency: time.Millisecond, Jitter: time.Millisecond, Loss: 0.1, Duplicate: 0.1, Reorder: 0.1}
	first := strings.Join(fates(t, 1, names, all, false), ",")
	if again := strings.Join(fates(t, 1, names, all, true), ","); again != first {
		t.Error("the same seed and names decided otherwise")
	}
	if other := strings.Join(fates(t, 2, names, all, false), ","); other == first {
		t.Error("another seed decided the same")
	}

	if other := strings.Join(fates(t, 1, [2]string{"a", "c"}, all, false), ","); other == first {
		t.Error("another link decided the same")
	}
}
