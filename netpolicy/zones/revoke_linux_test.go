package zones

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// dialEcho connects to a host's echo server.
func (s *site) dialEcho(from, network, to string, v int, port uint16) net.Conn {
	s.t.Helper()
	c, err := s.hosts[from].DialContext(s.t.Context(), network, netip.AddrPortFrom(s.addrs[to][v], port).String())
	s.must(err)
	s.t.Cleanup(func() { c.Close() })

	if network == "tcp" { // the server first sends the client's address
		_ = c.SetReadDeadline(time.Now().Add(answerTimeout))
		_, err = c.Read(make([]byte, 64))
		s.must(err)
	}

	return c
}

// probeConns sends on each connection, waits for the answer, and returns the error of each.
func probeConns(conns map[string]net.Conn, udpTimeout time.Duration) map[string]error {
	ask := func(c net.Conn) (err error) {
		timeout := answerTimeout // TCP gets an answer or a reset
		if c.LocalAddr().Network() == "udp" {
			timeout = udpTimeout
		}

		for range timeout / (500 * time.Millisecond) {
			if _, err = c.Write([]byte("x")); err != nil {
				return err
			}
			_ = c.SetReadDeadline(time.Now().Add(500 * time.Millisecond))
			if _, err = c.Read(make([]byte, 64)); err == nil || !errors.Is(err, os.ErrDeadlineExceeded) {
				return err
			}
		}

		return err
	}

	var mu sync.Mutex
	var wg sync.WaitGroup
	all := map[string]error{}
	for name, c := range conns {
		wg.Go(func() {
			err := ask(c)
			mu.Lock()
			defer mu.Unlock()
			all[name] = err
		})
	}

	wg.Wait()
	return all
}

// Flows that new rules forbid continue by default. With Cut, both ends of a TCP flow get a reset, and UDP is dropped
// until the rules allow it again. The flows go through, to and from the gateway, with and without translation, and with
// zones that are known by address or only by interface.
func TestKernelCut(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for _, cut := range []bool{false, true} {
		t.Run(fmt.Sprint("cut=", cut), func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			e, err := Open(Config{NetNS: s.hosts["a"].Path(), Cut: cut})
			s.must(err)
			defer e.Close()

			all := parseWithRules(t, tableA, "any any accept all")
			s.must(e.Apply(t.Context(), all))
			type flow struct {
				from, to string
				port     uint16
			}

			open := func(flows ...flow) map[string]net.Conn {
				conns := map[string]net.Conn{}
				for _, f := range flows {
					for v := range 2 {
						for _, network := range []string{"tcp", "udp"} {
							if f.port == 8080 && network == "udp" {
								continue // tableA does not forward that
							}
							conns[fmt.Sprint(f, " ", network, " IPv", 4+2*v)] = s.dialEcho(f.from, network, f.to, v,
								f.port)
						}
					}
				}

				return conns
			}

			kept := open(flow{"inside", "world", 80}, flow{"a", "web", 80}, flow{"world", "a", 8080})
			gone := open(flow{"world", "bastion", 80}, flow{"web", "inside", 80}, flow{"inside", "a", 80},
				flow{"a", "world", 80}, flow{"world", "a", 22})
			l, err := s.hosts["web"].Listen(t.Context(), "tcp", "10.2.0.5:7000")
			s.must(err)
			defer l.Close()

			near, err := s.hosts["world"].DialContext(t.Context(), "tcp", "10.2.0.5:7000")
			s.must(err)
			defer near.Close()

			far, err := l.Accept()
			s.must(err)
			defer far.Close()

			for name, err := range probeConns(gone, answerTimeout) {
				if err != nil {
					t.Fatalf("%s does not work at first: %v", name, err)
				}
			}

			few := strings.NewReplacer("host       any ", "host       perimeter ", "tcp/80 tcp/8080 ping",
				"tcp/8080").Replace(tableA)
			s.must(e.Apply(t.Context(), mustParse(t, few)))

			for name, err := range probeConns(kept, answerTimeout) {
				if err != nil {
					t.Errorf("%s, which the rules allow: %v", name, err)
				}
			}

			udpTimeout := answerTimeout
			if cut {
				udpTimeout = silenceTimeout
			}

			for name, err := range probeConns(gone, udpTimeout) {
				if (err != nil) != cut || strings.Contains(name, "tcp") && errors.Is(err, os.ErrDeadlineExceeded) {
					t.Errorf("%s, which the rules forbid: %v", name, err)
				}
			}

			if n := e.Stats().Cut; cut && n != uint64(len(gone)+1) || !cut && n != 0 {
				t.Errorf("%d flows cut of %d", n, len(gone)+1)
			}

			if cut { // each end gets a reset at its next packet
				for _, c := range []net.Conn{near, far} {
					_, _ = c.Write([]byte("x"))
					_ = c.SetReadDeadline(time.Now().Add(answerTimeout))
					_, err := c.Read(make([]byte, 1))
					if err == nil || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, io.EOF) {
						t.Errorf("%v: %v, want a reset", c.LocalAddr(), err)
					}
				}

				if c, err := e.Counters(t.Context()); err != nil || c.Cut.Packets < uint64(len(gone)) {
					t.Errorf("counted %+v, %v", c.Cut, err)
				}
			}

			s.must(e.Apply(t.Context(), all))
			for name, err := range probeConns(gone, answerTimeout) {
				if strings.Contains(name, "udp") && err != nil {
					t.Errorf("%s does not work again: %v", name, err)
				}
			}
		})
	}
}

// When a pod moves to another zone, its flows are cut if that zone's rules forbid them.
func TestKernelCutPod(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	e, err := Open(Config{NetNS: s.hosts["a"].Path(), Cut: true})
	s.must(err)
	defer e.Close()

	web := s.addrs["web"]
	pod := clusterparts.Pod{Namespace: "n", Name: "web", Addrs: web[:], Labels: clusterparts.Labels{"app": "shop"}}
	s.must(e.SetPod(pod))
	s.must(e.Sync(1))
	s.must(e.Apply(t.Context(), parseWithRules(t, strings.Replace(tableA, "branch ",
		"shop 70 within:perimeter pods:app=shop\nbranch ", 1), "shop internal accept tcp/80")))

	conns := map[string]net.Conn{
		"IPv4": s.dialEcho("web", "tcp", "inside", 0, 80),
		"IPv6": s.dialEcho("web", "tcp", "inside", 1, 80),
	}
	for name, err := range probeConns(conns, answerTimeout) {
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}

	pod.Labels = nil
	s.must(e.SetPod(pod))
	for name, err := range probeConns(conns, answerTimeout) {
		if err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s: %v, want a reset", name, err)
		}
	}
}
