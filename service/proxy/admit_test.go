package proxy

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
)

// An Admit that blocks, as when policies never arrive, is cancelled once nobody needs its answer.
func TestUserspaceAdmitEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n, vip := newMemNetwork(t)
		ep := netip.AddrPortFrom(n.Host("backend").Addr(), 80)

		waiting, ended := make(chan struct{}, 9), make(chan struct{}, 9)
		p := openUser(t, Config{Network: n.Host("proxy"), Admit: func(ctx context.Context, _ Flow) error {
			waiting <- struct{}{}
			<-ctx.Done()
			ended <- struct{}{}
			return context.Cause(ctx)
		}})

		begin := func(network string) net.Conn {
			t.Helper()
			c, err := n.Host("client").DialContext(t.Context(), network, vip+":80")
			if err != nil {
				t.Fatal(err)
			}

			if _, err := c.Write([]byte("question")); err != nil {
				t.Fatal(err)
			}

			<-waiting
			time.Sleep(time.Second)
			if len(ended) > 0 {
				t.Fatal("Admit's ctx ended while the client waits")
			}

			return c
		}

		wantEnd := func(what string) {
			t.Helper()
			select {
			case <-ended:
			case <-time.After(2 * udpIdleTimeout):
				t.Errorf("Admit still waits after %s", what)
			}

			synctest.Wait()
			if k := p.Stats().Connections; k != 0 {
				t.Errorf("%d connections after %s", k, what)
			}
		}

		tcp, udp := serviceAt(vip, 80, "", ep), serviceAt(vip, 80, clusterparts.UDP, ep)
		udp.Name = "dns"
		mustSet(t, p, tcp)
		mustSet(t, p, udp)

		begin("tcp").Close()
		closed := time.Now()
		wantEnd("the client went")
		if took := time.Since(closed); took > time.Second {
			t.Errorf("Admit's ctx ended %v after the client went", took)
		}
		if st := p.Stats(); st.Denied != 0 {
			t.Errorf("a client that went was counted as denied: %+v", st)
		}

		c := begin("udp")
		if err := p.Delete(t.Context(), udp.Key()); err != nil {
			t.Fatal(err)
		}

		select {
		case <-ended:
		case <-time.After(time.Second):
			t.Error("Admit still waits after the service went")
			<-ended
		}

		c.Close()
		mustSet(t, p, udp)
		c = begin("udp")
		wantEnd("a minute")
		c.Close()
		one, two := begin("tcp"), begin("udp")
		if err := p.Close(); err != nil { // waits for all goroutines
			t.Fatal(err)
		}

		one.Close()
		two.Close()
		n.Close()
	})
}

// Data and a half-close that a client sends while Admit decides reach the endpoint, and the answer comes back.
func TestUserspaceReadAhead(t *testing.T) {
	for _, network := range []string{"memory", "system"} {
		t.Run(network, func(t *testing.T) {
			leakCheck(t)
			var server, proxy, client clusterparts.Network = clusterparts.SystemNetwork{}, clusterparts.SystemNetwork{},
				clusterparts.SystemNetwork{}
			listen, s := "127.0.0.1:0", serviceAt("127.0.0.1", porttest.Port(t), "")
			if network == "memory" {
				n, vip := newMemNetwork(t)
				defer n.Close()
				server = n.Host("server")
				proxy = n.Host("proxy")
				client = n.Host("client")
				listen = ":80"
				s = serviceAt(vip, 80, "")
			}

			l, err := server.Listen(t.Context(), "tcp", listen)
			if err != nil {
				t.Fatal(err)
			}

			done := make(chan struct{})
			go func() {
				defer close(done)
				for {
					c, err := l.Accept()
					if err != nil {
						return
					}

					b, err := io.ReadAll(c)
					if err == nil {
						_, err = c.Write(b)
					}

					c.Close()
					if err != nil {
						t.Error(err)
					}
				}
			}()
			defer func() { l.Close(); <-done }()

			s = serviceAt(s.VIPs[0].String(), s.Ports[0].Port, "", unmappedAddrPort(l.Addr()))
			decide := make(chan struct{})
			p := openUser(t, Config{Network: proxy, Admit: func(context.Context, Flow) error { <-decide; return nil }})
			mustSet(t, p, s)

			for _, size := range []int{0, 1, readAheadLimit - 1, readAheadLimit, 3*readAheadLimit + 1, 1 << 20} {
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				c, err := client.DialContext(ctx, "tcp", netip.AddrPortFrom(s.VIPs[0], s.Ports[0].Port).String())
				cancel()
				if err != nil {
					t.Fatal(err)
				}

				c.SetDeadline(time.Now().Add(20 * time.Second))
				sent := make([]byte, size)
				for i := range sent {
					sent[i] = byte(i * 7 / 5)
				}

				wrote := make(chan error, 1)
				go func() {
					_, err := c.Write(sent)
					wrote <- errors.Join(err, halfClose(c))
				}()

				decide <- struct{}{}
				got, err := io.ReadAll(bufio.NewReader(c))
				if err != nil || string(got) != string(sent) {
					t.Errorf("%d bytes sent, %d came back: %v", size, len(got), err)
				}

				if err := <-wrote; err != nil {
					t.Error(err)
				}

				c.Close()
			}

			p.Close()
		})
	}
}

// A client that closes may only have half-closed. It is given up after a grace period, not after all endpoints were
// tried.
func TestUserspaceClientLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n, vip := newMemNetwork(t)
		dead := n.Host("dead")
		dead.Pause()

		var silent []netip.AddrPort
		for i := range 40 {
			silent = append(silent, netip.AddrPortFrom(dead.Addr(), uint16(80+i)))
		}

		p := openUser(t, Config{Network: n.Host("proxy")})
		mustSet(t, p, serviceAt(vip, 80, "", silent...))

		c, err := n.Host("client").DialContext(t.Context(), "tcp", vip+":80")
		if err != nil {
			t.Fatal(err)
		}

		time.Sleep(halfCloseGrace + time.Second)
		if k := p.Stats().Connections; k != 1 {
			t.Errorf("%d connections while the client waits", k)
		}

		c.Close()
		time.Sleep(halfCloseGrace - time.Second)
		if k := p.Stats().Connections; k != 1 {
			t.Errorf("%d connections soon after the client ended its sending", k)
		}

		time.Sleep(2 * time.Second)
		if s := p.Stats(); s.Connections != 0 || s.Failed != 1 {
			t.Errorf("after the client left: %+v", s)
		}

		p.Close()
		n.Close()
	})
}
