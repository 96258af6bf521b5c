package memnet_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

var _ clusterparts.Network = (*memnet.Host)(nil)

// bubble runs f with a new network in virtual time.
func bubble(t *testing.T, cfg memnet.Config, f func(t *testing.T, n *memnet.Net)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n := memnet.New(cfg)
		defer n.Close()
		f(t, n)
	})
}

// took runs f and returns the elapsed time.
func took(f func()) time.Duration {
	start := time.Now()
	f()
	return time.Since(start)
}

func write(t testing.TB, c io.Writer, s string) {
	t.Helper()
	if _, err := io.WriteString(c, s); err != nil {
		t.Fatalf("writing %q: %v", s, err)
	}
}

func read(t testing.TB, c io.Reader, want string) {
	t.Helper()
	b := make([]byte, len(want))
	if _, err := io.ReadFull(c, b); err != nil || string(b) != want {
		t.Fatalf("read %q, %v; want %q", b, err, want)
	}
}

// fails checks that err matches target and, if target is a timeout, that err reports a timeout.
func fails(t testing.TB, what string, err, target error) {
	t.Helper()
	if !errors.Is(err, target) {
		t.Errorf("%s: %v, want %v", what, err, target)
	}
	var ne net.Error
	timeout := errors.Is(target, os.ErrDeadlineExceeded) || errors.Is(target, syscall.ETIMEDOUT)
	if timeout && (!errors.As(err, &ne) || !ne.Timeout()) {
		t.Errorf("%s: %v is no timeout", what, err)
	}
}

// bareEOF reports whether err is an unwrapped io.EOF, as io.Reader requires: io.ReadAll and others compare with ==.
func bareEOF(err error) bool { return err == io.EOF } //nolint:errorlint

func TestLatency(t *testing.T) {
	bubble(t, memnet.Config{}, func(t *testing.T, n *memnet.Net) {
		there, back := 10*time.Millisecond, 90*time.Millisecond
		n.SetLink("a", "b", memnet.Link{Latency: there, Jitter: -1})
		n.SetLink("b", "a", memnet.Link{Latency: back, Jitter: -1})

		var ca, cb net.Conn
		if d := took(func() { ca, cb = connect(t, n.Host("a"), n.Host("b")) }); d != there+back {
			t.Errorf("connecting took %v, want the way there and back", d)
		}

		write(t, ca, "to b")
		if d := took(func() { read(t, cb, "to b") }); d != there {
			t.Errorf("a to b took %v, want %v", d, there)
		}

		write(t, cb, "to a")
		if d := took(func() { read(t, ca, "to a") }); d != back {
			t.Errorf("b to a took %v, want %v", d, back)
		}

		n.SetLinks(memnet.Link{Latency: time.Second, Jitter: -1})
		write(t, ca, "slow")
		if d := took(func() { read(t, cb, "slow") }); d != time.Second {
			t.Errorf("after SetLinks, a to b took %v", d)
		}
	})
}

func TestStreamsAreCompleteAndInOrder(t *testing.T) {
	bubble(t, memnet.Config{
		Seed:   3,
		Link:   memnet.Link{Latency: time.Millisecond, Jitter: 30 * time.Millisecond, Loss: 0.2},
		Window: 10_000,
	}, func(t *testing.T, n *memnet.Net) {
		ca, cb := connect(t, n.Host("a"), n.Host("b"))
		sent := make([]byte, 300_000)
		rand.NewChaCha8([32]byte{}).Read(sent)

		go func() {
			sizes := rand.New(rand.NewPCG(3, 0))
			for b := sent; len(b) > 0; {
				k := min(len(b), 1+sizes.IntN(3000))
				if _, err := ca.Write(b[:k]); err != nil {
					t.Error(err)
				}
				b = b[k:]
			}
			ca.Close()
		}()

		got, err := io.ReadAll(cb)
		if err != nil || !bytes.Equal(got, sent) {
			t.Errorf("read %d bytes, %v; equal: %v", len(got), err, bytes.Equal(got, sent))
		}

		cb.Close()
		if s := n.Stats(); s.Retransmits == 0 || s.StreamBytes != uint64(len(sent)) || s.Streams != 1 {
			t.Errorf("stats %+v", s)
		}
	})
}

// Under any network faults, a reader receives a prefix of the written data. Unless the connection fails, it receives
// the rest once the network recovers.
func TestStreamsUnderFaults(t *testing.T) {
	for seed := range uint64(scale.N(300)) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		faults := make([]int, rnd.IntN(13))
		for i := range faults {
			faults[i] = rnd.IntN(10)
		}

		window := []int{1, 100, 0}[rnd.IntN(3)]
		synctest.Test(t, func(t *testing.T) {
			leak.Check(t)
			n := memnet.New(memnet.Config{Seed: seed, Window: window})
			defer n.Close()

			a, b := n.Host("a"), n.Host("b")
			ca, cb := connect(t, a, b)
			n.SetLinks(memnet.Link{Latency: time.Millisecond, Jitter: 5 * time.Millisecond, Loss: 0.1})
			var wg sync.WaitGroup
			type way struct {
				sent, got  []byte
				werr, rerr error
			}

			var ways [2]way
			for i, ends := range [][2]net.Conn{{ca, cb}, {cb, ca}} {
				wg.Go(func() {
					w := &ways[i]
					for j := range 60 {
						b := []byte(fmt.Sprintf("%d:%d,", i, j))
						k, err := ends[0].Write(b)
						w.sent = append(w.sent, b[:k]...)
						w.werr = err
						if err != nil {
							return
						}
						time.Sleep(10 * time.Millisecond)
					}

					w.werr = ends[0].(interface{ CloseWrite() error }).CloseWrite()
				})

				wg.Go(func() { ways[i].got, ways[i].rerr = io.ReadAll(ends[1]) })
			}

			failed := false
			for _, f := range faults {
				time.Sleep(20 * time.Millisecond)
				switch f {
				case 0:
					n.Partition([]string{"a"})
				case 1:
					n.Cut("a", "b")
				case 2:
					n.Cut("b", "a")
				case 3:
					n.Mend("a", "b")
				case 4:
					a.Pause()
				case 5:
					b.Pause()
				case 6:
					a.Resume()
				case 7:
					n.Heal()
				case 8:
					b.Resume()
				case 9:
					failed = true
					if seed%2 == 0 {
						b.Crash(memnet.Silent)
					} else {
						b.Crash(memnet.Reset)
					}
				}
			}

			n.Heal()
			a.Resume()
			b.Resume()
			b.Restart()

			d := took(wg.Wait)
			if d > 2*time.Minute {
				t.Errorf("the end came after %v", d)
			}

			for i, w := range ways {
				if !bytes.HasPrefix(w.sent, w.got) {
					t.Errorf("way %d: read what was not written: %q of %q", i, w.got, w.sent)
				}
				if !failed && (w.werr != nil || w.rerr != nil || len(w.sent) != len(w.got)) {
					t.Errorf("way %d: read %d of %d bytes, %v and %v", i, len(w.got), len(w.sent), w.werr, w.rerr)
				}
			}

			ca.Close()
			cb.Close()
		})

		if t.Failed() {
			t.Fatalf("seed %d, window %d, faults %d", seed, window, faults)
		}
	}
}

func TestDial(t *testing.T) {
	bubble(t, memnet.Config{Backlog: 1}, func(t *testing.T, n *memnet.Net) {
		a, b := n.Host("a"), n.Host("b")
		_, err := a.DialContext(t.Context(), "tcp", "b:1")
		fails(t, "nobody listens", err, syscall.ECONNREFUSED)

		var dns *net.DNSError
		if _, err = a.DialContext(t.Context(), "tcp", "nobody:1"); !errors.As(err, &dns) || !dns.IsNotFound {
			t.Errorf("an unknown name: %v", err)
		}

		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()

		if d := took(func() { _, err = a.DialContext(ctx, "tcp", "10.9.9.9:1") }); d != 3*time.Second {
			t.Errorf("an address that nobody has: took %v", d)
		}

		fails(t, "an address that nobody has", err, context.DeadlineExceeded)
		_, err = a.DialContext(ctx, "tcp", "b:1")
		fails(t, "a context that has ended", err, context.DeadlineExceeded)
		_, err = a.DialContext(ctx, "udp", "b:1")
		fails(t, "a context that has ended", err, context.DeadlineExceeded)

		l, err := b.Listen(t.Context(), "tcp", ":1")
		if err != nil {
			t.Fatal(err)
		}

		first, err := a.DialContext(t.Context(), "tcp", "b:1")
		if err != nil {
			t.Fatal(err)
		}

		_, err = a.DialContext(t.Context(), "tcp", "b:1")
		fails(t, "a full backlog", err, syscall.ETIMEDOUT)
		time.AfterFunc(2*time.Second, func() { l.Accept() })

		second, err := a.DialContext(t.Context(), "tcp", "b:1")
		if err != nil {
			t.Fatalf("a backlog that empties: %v", err)
		}

		l.Close()
		_, err = second.Read(make([]byte, 1))
		fails(t, "a connection not accepted before its listener closed", err, syscall.ECONNRESET)
		n.Partition([]string{"a"})
		time.AfterFunc(2*time.Second, n.Heal)
		_, err = a.DialContext(t.Context(), "tcp", "b:1")
		fails(t, "a partition that heals", err, syscall.ECONNREFUSED)
		first.Close()

		// The reply is lost, so b has a connection that a has abandoned.
		l, err = b.Listen(t.Context(), "tcp", ":1")
		if err != nil {
			t.Fatal(err)
		}

		n.Cut("b", "a")
		_, err = a.DialContext(t.Context(), "tcp", "b:1")
		fails(t, "no way back", err, syscall.ETIMEDOUT)
		n.Heal()

		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}

		_, err = c.Read(make([]byte, 1))
		fails(t, "reading from who gave up", err, syscall.ECONNRESET)
	})
}

func TestWindow(t *testing.T) {
	bubble(t, memnet.Config{
		Window: 1000,
		Link:   memnet.Link{Latency: time.Millisecond},
	}, func(t *testing.T, n *memnet.Net) {
		ca, cb := connect(t, n.Host("a"), n.Host("b"))
		ca.SetWriteDeadline(time.Now().Add(time.Second))
		k, err := ca.Write(make([]byte, 5000))
		fails(t, "writing what nobody reads", err, os.ErrDeadlineExceeded)
		if k != 1000 {
			t.Errorf("%d bytes went, the window is 1000", k)
		}

		ca.SetWriteDeadline(time.Time{})
		done := make(chan error, 1)
		go func() { _, err := ca.Write(make([]byte, 4000)); done <- err }()
		if _, err := io.ReadFull(cb, make([]byte, 5000)); err != nil {
			t.Error(err)
		}
		if err := <-done; err != nil {
			t.Errorf("writing what is read: %v", err)
		}

		go func() { _, err := ca.Write(make([]byte, 4000)); done <- err }()
		time.Sleep(time.Second)
		cb.Close()
		fails(t, "writing while the peer closes", <-done, syscall.ECONNRESET)
	})
}

func TestCloses(t *testing.T) {
	bubble(t, memnet.Config{}, func(t *testing.T, n *memnet.Net) {
		a, b := n.Host("a"), n.Host("b")
		ca, cb := connect(t, a, b)
		write(t, ca, "all")
		if err := ca.(interface{ CloseWrite() error }).CloseWrite(); err != nil {
			t.Error(err)
		}

		_, err := ca.Write([]byte("more"))
		fails(t, "writing after CloseWrite", err, syscall.EPIPE)
		read(t, cb, "all")
		if _, err := cb.Read(make([]byte, 1)); !bareEOF(err) {
			t.Errorf("reading after the peer's CloseWrite: %v, want bare io.EOF", err)
		}

		write(t, cb, "answer")
		cb.Close()
		read(t, ca, "answer")
		if _, err := ca.Read(make([]byte, 1)); !bareEOF(err) {
			t.Errorf("reading after the peer's Close: %v, want bare io.EOF", err)
		}

		ca.Close()
		fails(t, "closing again", ca.Close(), net.ErrClosed)
		fails(t, "a deadline for the closed", ca.SetDeadline(time.Now()), net.ErrClosed)

		ca, cb = connect(t, a, b)
		write(t, ca, "unread")
		cb.Close()
		_, err = ca.Read(make([]byte, 1))
		fails(t, "closing without having read", err, syscall.ECONNRESET)

		ca, cb = connect(t, a, b)
		cb.Close()
		if _, err := ca.Read(make([]byte, 1)); !bareEOF(err) {
			t.Errorf("reading after Close: %v", err)
		}
		write(t, ca, "nobody hears this")
		_, err = ca.Write([]byte("x"))
		fails(t, "writing to the closed", err, syscall.ECONNRESET)
	})
}

// Closing the network unblocks all pending calls.
func TestNetClose(t *testing.T) {
	bubble(t, memnet.Config{}, func(t *testing.T, n *memnet.Net) {
		a, b := n.Host("a"), n.Host("b")
		ca, cb := connect(t, a, b)
		n.SetLinks(memnet.Link{Latency: time.Second})

		l, err := a.Listen(t.Context(), "tcp", ":1")
		if err != nil {
			t.Fatal(err)
		}

		p, err := a.ListenPacket(t.Context(), "udp", ":1")
		if err != nil {
			t.Fatal(err)
		}

		var wg sync.WaitGroup
		for what, f := range map[string]func() error{
			"read":     func() error { _, err := ca.Read(make([]byte, 1)); return err },
			"write":    func() error { _, err := cb.Write(make([]byte, 1<<20)); return err },
			"accept":   func() error { _, err := l.Accept(); return err },
			"readFrom": func() error { _, _, err := p.ReadFrom(make([]byte, 1)); return err },
			"dial":     func() error { _, err := a.DialContext(t.Context(), "tcp", "b:1"); return err },
		} {
			wg.Go(func() { fails(t, what, f(), net.ErrClosed) })
		}

		synctest.Wait()
		if d := took(func() { n.Close(); wg.Wait() }); d != 0 {
			t.Errorf("took %v", d)
		}

		n.Close()
		_, err = a.Listen(t.Context(), "tcp", ":1")
		fails(t, "listening on a closed network", err, net.ErrClosed)
		_, err = a.DialContext(t.Context(), "tcp", "b:1")
		fails(t, "dialling on a closed network", err, net.ErrClosed)
	})
}

func TestAddresses(t *testing.T) {
	ctx := t.Context()
	n := memnet.New(memnet.Config{DialTimeout: time.Millisecond})
	defer n.Close()

	a, b := n.Host("a"), n.Host("b")
	if a.Addr().String() != "10.77.0.1" || b.Addr().String() != "10.77.0.2" || b.Addr6().String() != "fd77::2" ||
		n.Host("a") != a {
		t.Errorf("hosts %v %v", a, b)
	}

	listen := func(h *memnet.Host, network, address string) (string, error) {
		if strings.HasPrefix(network, "udp") {
			p, err := h.ListenPacket(ctx, network, address)
			if err != nil {
				return "", err
			}
			t.Cleanup(func() { p.Close() })
			return p.LocalAddr().String(), nil
		}

		l, err := h.Listen(ctx, network, address)
		if err != nil {
			return "", err
		}
		t.Cleanup(func() { l.Close() })

		return l.Addr().String(), nil
	}

	for _, c := range []struct {
		network, address string
		shown            string
		err              error
	}{
		{"tcp", ":80", "10.77.0.1:80", nil},
		{"tcp", "10.77.0.1:80", "", syscall.EADDRINUSE},
		{"tcp", "[fd77::1]:80", "", syscall.EADDRINUSE},
		{"udp", ":80", "10.77.0.1:80", nil},
		{"udp", "127.0.0.1:80", "", syscall.EADDRINUSE},
		{"tcp", "127.0.0.1:81", "127.0.0.1:81", nil},
		{"tcp", "a:81", "10.77.0.1:81", nil},
		{"tcp", "0.0.0.0:81", "", syscall.EADDRINUSE},
		{"tcp6", "a:81", "[fd77::1]:81", nil},
		{"tcp", "10.77.0.2:82", "", syscall.EADDRNOTAVAIL},
		{"tcp", "a:0", "10.77.0.1:32768", nil},
		{"tcp", "localhost:0", "127.0.0.1:32769", nil},
	} {
		got, err := listen(a, c.network, c.address)
		if got != c.shown || !errors.Is(err, c.err) {
			t.Errorf("listen %s %s: %s, %v; want %s, %v", c.network, c.address, got, err, c.shown, c.err)
		}
	}

	for _, bad := range []string{"", "a", "a:http", "a:70000", "nobody:1"} {
		if got, err := listen(a, "tcp", bad); err == nil {
			t.Errorf("listen on %q: %s", bad, got)
		}
	}

	for _, bad := range []string{"unix", "ip", ""} {
		if _, err := a.Listen(ctx, bad, ":1"); err == nil {
			t.Errorf("listen on network %q", bad)
		}
		if _, err := a.ListenPacket(ctx, bad, ":1"); err == nil {
			t.Errorf("packets on network %q", bad)
		}
		if _, err := a.DialContext(ctx, bad, "a:1"); err == nil {
			t.Errorf("dial on network %q", bad)
		}
	}

	for _, c := range []struct {
		from             *memnet.Host
		network, address string
		local, remote    string // an empty remote means that the dial fails
	}{
		{b, "tcp", "a:80", "10.77.0.2", "10.77.0.1:80"},
		{b, "tcp", "[::ffff:10.77.0.1]:80", "10.77.0.2", "10.77.0.1:80"},
		{b, "tcp6", "a:80", "fd77::2", "[fd77::1]:80"},
		{b, "tcp", "[fd77::1]:80", "fd77::2", "[fd77::1]:80"},
		{b, "tcp4", "[fd77::1]:80", "", ""},
		{b, "tcp", "127.0.0.1:80", "", ""},
		{a, "tcp", "127.0.0.1:80", "127.0.0.1", "127.0.0.1:80"},
		{a, "tcp", ":80", "10.77.0.1", "10.77.0.1:80"},
		{b, "udp", "a:80", "10.77.0.2", "10.77.0.1:80"},
	} {
		conn, err := c.from.DialContext(ctx, c.network, c.address)
		if err != nil {
			if c.remote != "" {
				t.Errorf("dial %s %s: %v", c.network, c.address, err)
			}
			continue
		}

		local, _, _ := net.SplitHostPort(conn.LocalAddr().String())
		if local != c.local || conn.RemoteAddr().String() != c.remote {
			t.Errorf("dial %s %s: %s to %s, want %s to %s",
				c.network, c.address, local, conn.RemoteAddr(), c.local, c.remote)
		}

		conn.Close()
	}
}

func TestHTTP(t *testing.T) {
	bubble(t, memnet.Config{Link: memnet.Link{Latency: 10 * time.Millisecond}}, func(t *testing.T, n *memnet.Net) {
		l, err := n.Host("server").Listen(t.Context(), "tcp", ":80")
		if err != nil {
			t.Fatal(err)
		}

		srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(w, r.Body)
		})}

		served := make(chan error, 1)
		go func() { served <- srv.Serve(l) }()
		tr := &http.Transport{DialContext: n.Host("client").DialContext}
		body := strings.Repeat("x", 1<<20)

		resp, err := (&http.Client{Transport: tr}).Post("http://server/", "text/plain", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}

		got, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || string(got) != body {
			t.Errorf("got %d bytes, %v", len(got), err)
		}

		tr.CloseIdleConnections()
		if err := srv.Shutdown(t.Context()); err != nil {
			t.Error(err)
		}
		if err := <-served; !errors.Is(err, http.ErrServerClosed) {
			t.Error(err)
		}
	})
}

func BenchmarkStream(b *testing.B) {
	n := memnet.New(memnet.Config{})
	defer n.Close()

	ca, cb := connect(b, n.Host("a"), n.Host("b"))
	done := make(chan struct{})
	go func() { defer close(done); io.Copy(io.Discard, cb) }()
	buf := make([]byte, 16<<10)
	b.SetBytes(int64(len(buf)))

	for b.Loop() {
		if _, err := ca.Write(buf); err != nil {
			b.Fatal(err)
		}
	}

	ca.Close()
	<-done
}

func TestDelayVariesByDefault(t *testing.T) {
	bubble(t, memnet.Config{Link: memnet.Link{Latency: time.Second}}, func(t *testing.T, n *memnet.Net) {
		ca, cb := connect(t, n.Host("a"), n.Host("b"))

		var delays []time.Duration
		for range 10 {
			write(t, ca, "x")
			delays = append(delays, took(func() { read(t, cb, "x") }))
		}

		least, most := slices.Min(delays), slices.Max(delays)
		if least == most || least < time.Second || most > 1010*time.Millisecond {
			t.Errorf("a link of 1 s took %v", delays)
		}
	})
}
