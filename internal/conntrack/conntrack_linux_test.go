package conntrack_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestMain(m *testing.M) { nstest.Main(m) }

// host is a namespace in which connections are tracked and packets to port 9 are logged.
func host(t *testing.T) *nstest.Host {
	leak.Check(t)
	h := nstest.New(t).Host("a")

	n, err := nft.Open(nft.Config{NetNS: h.Path(), Table: "test"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })

	_, err = n.Sync(t.Context(), &nft.Plan{Table: "test", Chains: []nft.Chain{{
		Name: "out", Type: nft.Filter, Hook: nft.Output,
		Rules: []nft.Rule{
			{ID: "track", Exprs: []nft.Expr{nft.LoadCt(nft.CtState, nft.R0), nft.Count}},
			{
				ID: "log",
				Exprs: []nft.Expr{
					nft.LoadMeta(nft.L4Proto, nft.R0),
					nft.Compare(nft.Eq, nft.R0, "\x11"),
					nft.DstPort(nft.R1),
					nft.Compare(nft.Eq, nft.R1, nft.U16(9)),
					nft.LogPacket(7, "nine", 64),
				},
			},
		},
	}}})
	if err != nil {
		t.Fatal(err)
	}

	return h
}

// send starts a UDP flow and returns its source and destination. The socket stays open, or the kernel could give its
// port to a later one, and the two would be one flow.
func send(t *testing.T, h *nstest.Host, to string) (from, dst netip.AddrPort) {
	t.Helper()
	c, err := h.DialContext(t.Context(), "udp", to)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })

	if _, err := c.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}

	return c.LocalAddr().(*net.UDPAddr).AddrPort(), netip.MustParseAddrPort(to)
}

func TestFlows(t *testing.T) {
	h := host(t)
	c, err := conntrack.Open(conntrack.Config{NetNS: h.Path()})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	for _, ip := range []string{"127.0.0.1", "[::1]"} {
		sink, err := h.ListenPacket(t.Context(), "udp", ip+":7")
		if err != nil {
			t.Fatal(err)
		}
		defer sink.Close()

		var want []conntrack.Tuple
		for range 5 {
			from, dst := send(t, h, ip+":7")
			want = append(want, conntrack.Tuple{Proto: conntrack.UDP, Src: from, Dst: dst})
			send(t, h, ip+":8")
		}

		dst := netip.MustParseAddrPort(ip + ":7")
		list := func(f conntrack.Filter) []conntrack.Flow {
			t.Helper()
			fs, err := c.Flows(t.Context(), f)
			if err != nil {
				t.Fatal(err)
			}
			return fs
		}

		check := func(what string, fs []conntrack.Flow, want ...conntrack.Tuple) {
			t.Helper()
			var got []conntrack.Tuple
			for _, f := range fs {
				got = append(got, f.Orig)
				if f.Reply.Src != f.Orig.Dst || f.Reply.Dst != f.Orig.Src || f.ID == 0 || f.Timeout <= 0 ||
					f.Status&conntrack.Confirmed == 0 {
					t.Errorf("%s: a flow is not as it should be: %+v", what, f)
				}
			}

			less := func(a, b conntrack.Tuple) int { return a.Src.Compare(b.Src) }
			slices.SortFunc(got, less)
			slices.SortFunc(want, less)
			if !slices.Equal(got, want) {
				t.Errorf("%s: got %v, want %v", what, got, want)
			}
		}

		to7 := conntrack.Filter{Proto: conntrack.UDP, Dst: dst}
		check("by destination", list(to7), want...)
		check("by source", list(conntrack.Filter{Proto: conntrack.UDP, Src: want[1].Src}), want[1])
		check("by reply", list(conntrack.Filter{Proto: conntrack.UDP, Reply: conntrack.Tuple{Src: dst}}), want...)
		if n := len(list(conntrack.Filter{IPv6: dst.Addr().Is6()})); n != 10 {
			t.Errorf("all: %d flows, want 10", n)
		}

		if err := c.SetMark(t.Context(), want[2], 0xff, 0x0f); err != nil {
			t.Fatal(err)
		}
		if err := c.SetMark(t.Context(), want[2], 1<<31, 1<<31|1); err != nil {
			t.Fatal(err)
		}

		marked := list(conntrack.Filter{Proto: conntrack.UDP, Dst: dst, Mark: 1 << 31, MarkMask: 1 << 31})
		check("by mark", marked, want[2])
		if len(marked) == 1 && marked[0].Mark != 1<<31|0x0e {
			t.Errorf("mark is %#x: bits outside the mask have changed", marked[0].Mark)
		}

		first := list(to7)
		i := slices.IndexFunc(first, func(f conntrack.Flow) bool { return f.Orig == want[0] })
		stale := first[i]
		stale.ID++
		if err := c.Delete(t.Context(), stale); err != nil {
			t.Fatal(err)
		}

		check("after deleting another's ID", list(to7), want...)
		for range 2 { // a missing flow is not an error
			if err := c.Delete(t.Context(), first[i]); err != nil {
				t.Fatal(err)
			}
		}

		check("after deleting", list(to7), want[1:]...)
		if err := c.SetMark(t.Context(), want[0], 1, 1); err != nil {
			t.Errorf("marking a gone flow: %v", err)
		}
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := c.Flows(ctx, conntrack.Filter{}); !errors.Is(err, context.Canceled) {
		t.Errorf("a ctx that ended: %v", err)
	}
}

func TestLog(t *testing.T) {
	h := host(t)
	l, err := conntrack.OpenLog(conntrack.LogConfig{NetNS: h.Path(), Group: 7})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	if _, err := conntrack.OpenLog(conntrack.LogConfig{
		NetNS: h.Path(),
		Group: 7,
	}); !errors.Is(err, conntrack.ErrGroupInUse) {
		t.Errorf("a second receiver of a group: %v", err)
	}

	for _, ip := range []string{"127.0.0.1", "[::1]"} {
		send(t, h, ip+":8")
		from, dst := send(t, h, ip+":9")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		ps, err := l.Receive(ctx)
		cancel()
		if err != nil || len(ps) != 1 {
			t.Fatalf("got %d packets, %v", len(ps), err)
		}

		tuple, ok := ps[0].Tuple()
		want := (conntrack.Tuple{Proto: conntrack.UDP, Src: from, Dst: dst})
		if !ok || tuple != want || ps[0].Prefix != "nine" || ps[0].Out == 0 {
			t.Errorf("got %v %v %+v, want %v", tuple, ok, ps[0], want)
		}
	}

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()

	if _, err := l.Receive(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a ctx that ended: %v", err)
	}

	send(t, h, "127.0.0.1:9")
	if ps, err := l.Receive(t.Context()); err != nil || len(ps) != 1 {
		t.Errorf("after a ctx that ended: %d packets, %v", len(ps), err)
	}

	done := make(chan error)
	go func() { _, err := l.Receive(t.Context()); done <- err }()
	l.Close()
	if err := <-done; err == nil {
		t.Error("Receive of a closed Log gives no error")
	}
}

// The copy stands for that of a child process between fork and exec.
func TestCloseFreesLogGroupDespiteCopyOfSocket(t *testing.T) {
	cfg := conntrack.LogConfig{NetNS: host(t).Path(), Group: 7}
	for range 2 {
		l, err := conntrack.OpenLog(cfg)
		if err != nil {
			t.Fatal(err)
		}

		var copied int
		raw, err := l.SyscallConn()
		if err != nil || raw.Control(func(fd uintptr) { copied, err = syscall.Dup(int(fd)) }) != nil || err != nil {
			t.Fatal("copying the socket:", err)
		}
		defer syscall.Close(copied)

		l.Close()
	}
}

// Packets may arrive while the log group is still being configured.
func TestLogUnderFlood(t *testing.T) {
	h := host(t)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	c, err := h.DialContext(ctx, "udp", "127.0.0.1:9")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	wg.Go(func() {
		for ctx.Err() == nil {
			_, _ = c.Write([]byte("x"))
		}
	})

	for i := range scale.N(200) {
		l, err := conntrack.OpenLog(conntrack.LogConfig{NetNS: h.Path(), Group: 7})
		if err != nil {
			t.Fatalf("%d: %v", i, err)
		}
		if ps, err := l.Receive(ctx); err != nil || len(ps) == 0 || ps[0].Prefix != "nine" {
			t.Fatalf("%d: %d packets, %v", i, len(ps), err)
		}
		l.Close()
	}
}
