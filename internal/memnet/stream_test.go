package memnet_test

import (
	"context"
	"net"
	"testing"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"golang.org/x/net/nettest"
)

func TestMain(m *testing.M) { leak.Main(m) }

// connect makes a connection from a to b's port 1.
func connect(t testing.TB, a, b *memnet.Host) (net.Conn, net.Conn) {
	t.Helper()
	l, err := b.Listen(context.Background(), "tcp", ":0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	type result struct {
		c   net.Conn
		err error
	}

	accepted := make(chan result, 1)
	go func() {
		c, err := l.Accept()
		accepted <- result{c, err}
	}()

	c1, err := a.DialContext(context.Background(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}

	r := <-accepted
	if r.err != nil {
		t.Fatal(r.err)
	}

	return c1, r.c
}

func TestConnIsAConn(t *testing.T) {
	for name, link := range map[string]memnet.Link{
		"perfect": {},
		"slow":    {Latency: 100e3, Jitter: 200e3},
	} {
		t.Run(name, func(t *testing.T) {
			nettest.TestConn(t, func() (net.Conn, net.Conn, func(), error) {
				n := memnet.New(memnet.Config{Link: link})
				c1, c2 := connect(t, n.Host("a"), n.Host("b"))
				return c1, c2, func() { c1.Close(); c2.Close(); n.Close() }, nil
			})
		})
	}
}
