package dns

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	mdns "github.com/miekg/dns"
)

func TestTCP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		z := newZone(t, ZoneConfig{})
		if err := z.Apply([]clusterparts.Service{webService("10.0.0.1")}); err != nil {
			t.Fatal(err)
		}

		srv := serveInMemory(t, n, Config{
			Routes:  map[string]Source{"cluster.local": z},
			MaxTCP:  2,
			TCPIdle: 200 * time.Millisecond,
		})
		defer srv.Close()

		dial := func() *mdns.Conn { return dialInMemory(t, n) }
		c := dial()
		defer c.Close()

		for range 3 { // pipelined: all written before the first is read
			if err := c.WriteMsg(new(mdns.Msg).SetQuestion("web.shop.svc.cluster.local.", mdns.TypeA)); err != nil {
				t.Fatal(err)
			}
		}

		for range 3 {
			if m, err := c.ReadMsg(); err != nil || len(m.Answer) != 1 {
				t.Fatalf("%v %v", m, err)
			}
		}

		if _, err := c.ReadMsg(); !errors.Is(err, io.EOF) {
			t.Errorf("an idle connection: %v", err)
		}

		silent, half := dial(), dial() // these fill both connection slots
		defer silent.Close()
		defer half.Close()

		half.Conn.Write([]byte{0, 100, 1, 2})
		third := dial() // evicts the first connection
		defer third.Close()

		if err := third.WriteMsg(new(mdns.Msg).SetQuestion("web.shop.svc.cluster.local.", mdns.TypeA)); err != nil {
			t.Fatal(err)
		}

		answered := make(chan struct{})
		go func() {
			defer close(answered)
			if m, err := third.ReadMsg(); err != nil || len(m.Answer) != 1 {
				t.Errorf("%v %v", m, err)
			}
		}()

		for most := 0; ; {
			most = max(most, srv.Stats().TCPConns)
			select {
			case <-answered:
				most = max(most, srv.Stats().TCPConns)
				if most > 2 {
					t.Errorf("%d connections at once", most)
				}
				return
			case <-time.After(time.Millisecond):
			}
		}
	})
}

// Two listeners share a limit of one connection.
func TestListenersShareConnections(t *testing.T) {
	leak.Check(t)
	z := newZone(t, ZoneConfig{})
	if err := z.Apply([]clusterparts.Service{webService("10.0.0.1")}); err != nil {
		t.Fatal(err)
	}

	srv, err := Open(Config{
		Listen: []string{"127.0.0.1:0", "127.0.0.1:0"},
		Routes: map[string]Source{".": z},
		MaxTCP: 1,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer srv.Close()

	for range 3 {
		for _, a := range srv.Addrs() {
			c := mdns.Client{Net: "tcp", Timeout: 10 * time.Second}
			m, _, err := c.Exchange(new(mdns.Msg).SetQuestion("web.shop.svc.cluster.local.", mdns.TypeA), a.String())
			if err != nil || len(m.Answer) != 1 {
				t.Fatalf("%v: %v %v", a, m, err)
			}
		}
	}
}

// Clients that send nothing, or do not read their answers, cannot lock out others.
func TestSlowClientsOverTCP(t *testing.T) {
	leak.Check(t)
	z := newZone(t, ZoneConfig{})
	if err := z.Apply([]clusterparts.Service{webService("10.0.0.1"), headlessService(1000)}); err != nil {
		t.Fatal(err)
	}

	srv, err := Open(Config{Routes: map[string]Source{".": z}, MaxTCP: 20, TCPIdle: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	defer srv.Close()

	long, err := new(mdns.Msg).SetQuestion("db.shop.svc.cluster.local.", mdns.TypeA).Pack()
	if err != nil {
		t.Fatal(err)
	}

	long = append(binary.BigEndian.AppendUint16(nil, uint16(len(long))), long...)
	for i := range 40 {
		c, err := net.Dial("tcp", srv.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		if i%2 == 0 {
			c.Write([]byte{0})
			continue
		}

		c.(*net.TCPConn).SetReadBuffer(1)
		c.Write(bytes.Repeat(long, 1000))
	}

	for range 5 {
		if m := exchange(t, srv, "tcp", questionA(webName)); len(m.Answer) != 1 {
			t.Errorf("%v", m)
		}
	}

	if n := srv.Stats().TCPConns; n > 20 {
		t.Errorf("%d connections", n)
	}
}

type tlsNetwork struct {
	clusterparts.Network
	config *tls.Config
}

func (n tlsNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return tls.NewListener(l, n.config), nil
}

func newTLSConfigs(t *testing.T) (server, client *tls.Config) {
	t.Helper()
	ca, err := certs.NewAuthority("test", time.Hour)
	if err != nil {
		t.Fatal(err)
	}

	cert, key, err := ca.Issue("dns.test", time.Hour)
	if err != nil {
		t.Fatal(err)
	}

	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}

	return &tls.Config{Certificates: []tls.Certificate{pair}}, &tls.Config{RootCAs: ca.Pool(), ServerName: "dns.test"}
}

// DNS over TLS (RFC 7858) works through a Network with TLS listeners. Clients that never complete the handshake cannot
// lock out others.
func TestOverTLS(t *testing.T) {
	leak.Check(t)
	serverTLS, clientTLS := newTLSConfigs(t)

	srv, err := Open(Config{Routes: map[string]Source{".": webZone(t)}, MaxTCP: 5, TCPIdle: time.Hour,
		Network: tlsNetwork{clusterparts.SystemNetwork{}, serverTLS}})
	if err != nil {
		t.Fatal(err)
	}
	defer srv.Close()

	for range 5 {
		c, err := net.Dial("tcp", srv.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}

	client := mdns.Client{Net: "tcp-tls", Timeout: 10 * time.Second, TLSConfig: clientTLS}
	if m, _, err := client.Exchange(questionA(webName), srv.Addr().String()); err != nil || len(m.Answer) != 1 {
		t.Errorf("%v %v", m, err)
	}
}

// Clients beyond MaxTCP wait for their turn, and cut off no one whose question is on its way.
func TestMoreClientsThanMaxTCP(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		serveInMemory(t, n, Config{MaxTCP: 10})
		var clients sync.WaitGroup
		for i := range 100 {
			c := dialInMemory(t, n)
			clients.Go(func() {
				defer c.Close()
				time.Sleep(time.Duration(i%4) * 100 * time.Millisecond)
				if err := askOverConn(c); err != nil {
					t.Errorf("client %d: %v", i, err)
				}
			})
		}

		clients.Wait()
	})
}

func askOverConn(c *mdns.Conn) error {
	if err := c.WriteMsg(questionA(webName)); err != nil {
		return err
	}
	_, err := c.ReadMsg()
	return err
}

func TestBusyConnectionsTakeTurns(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		serveInMemory(t, n, Config{MaxTCP: 1})
		for i, c := range []*mdns.Conn{dialInMemory(t, n), dialInMemory(t, n)} {
			synctest.Wait()
			answers := 0
			for answers < 200 && askOverConn(c) == nil {
				answers++
			}
			if want := []int{128, 200}[i]; answers != want { // no one waits behind the second
				t.Errorf("connection %d got %d answers, want %d", i, answers, want)
			}
			c.Close()
		}
	})
}
