package gateway_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// movingName is a network on which all that is dialed leads to one address.
type movingName struct {
	clusterparts.Network
	addr        atomic.Pointer[string]
	dials, open atomic.Int64
}

type countedConn struct {
	net.Conn
	open     *atomic.Int64
	isClosed atomic.Bool
}

func (c *countedConn) Close() error {
	if !c.isClosed.Swap(true) {
		c.open.Add(-1)
	}
	return c.Conn.Close()
}

func (n *movingName) DialContext(ctx context.Context, network, _ string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, *n.addr.Load())
	if err != nil {
		return nil, err
	}
	n.dials.Add(1)
	n.open.Add(1)
	return &countedConn{Conn: conn, open: &n.open}, nil
}

func TestConnectionsToANameHaveAGreatestAge(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		network := &movingName{Network: l.net.Host("gateway")}
		network.addr.Store(new(l.startBackend("old", func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/long" {
				w.(http.Flusher).Flush()
				time.Sleep(50 * time.Second)
			}
			io.WriteString(w, "old")
		})))

		l.gateway = must(gateway.Open(gateway.Config{Network: network}))
		defer l.gateway.Close()

		l.setSpec(gateway.Spec{Routes: []gateway.Route{route(gateway.Route{}, "api.test:80")}})
		long := l.beginRequest("GET", "/long", nil)
		askFor := func(seconds int) (last string) {
			for range seconds {
				last = l.get("/").text
				time.Sleep(time.Second)
			}
			return last
		}

		askFor(1)
		network.addr.Store(&l.startNamed("new")[0])
		expect(l, "after 29 s", askFor(29), "old")
		expect(l, "after 30 s", askFor(1), "new")
		expect(l, "a response that outlasts the age", string(must(io.ReadAll(long.Body))), "old")
		askFor(1)
		expect(l, "open connections", network.open.Load(), 1)

		l.setSpec(gateway.Spec{Routes: []gateway.Route{route(gateway.Route{}, "192.0.2.1:80")}})
		network.dials.Store(0)
		askFor(35)
		expect(l, "connections to an address", network.dials.Load(), 1)
	})
}
