package uplink

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/link"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	maxDialed = 8 // servers whose distance is compared
	// maxStreams is only a last resort, which would refuse calls of all kinds alike. Each server keeps to the quotas of
	// package podstream.
	maxStreams = 1 << 16
	// equallyNear keeps the workers of one network from all choosing the server that happens to be least busy at that
	// moment.
	equallyNear = 5 * time.Millisecond
)

func knownServers(share *feed.Share) (s feed.Servers) {
	share.Decode(feed.ServersKey, &s)
	return s
}

// ListServers returns the addresses in join, and those that a share knows.
func ListServers(ctx context.Context, network clusterparts.Network, join []string, share *feed.Share) []string {
	addrs := peer.ResolveAll(ctx, network, join)
	for _, addr := range knownServers(share).Addrs {
		if !slices.Contains(addrs, addr.String()) {
			addrs = append(addrs, addr.String())
		}
	}
	return addrs
}

func (u *Uplink) listServers(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, u.timings.Heartbeat)
	defer cancel()
	return ListServers(ctx, u.cfg.Network, u.cfg.Join, u.cfg.Share)
}

// Greet joins, if the worker has not, and returns the Welcome of a server, which may be a refusal. Greet keeps no
// connection, and needs no Journal. It returns the zero value if ctx ends or the token is refused; [Uplink.Run] then
// reports why.
func Greet(ctx context.Context, cfg Config) workerapi.Welcome {
	u := New(cfg)
	defer u.end(nil)

	if cfg.Credentials.Cluster() == "" && u.presentToken(ctx) != nil {
		return workerapi.Welcome{}
	}

	for pause := (retry.Backoff{First: u.timings.Heartbeat / 2, Max: u.timings.Lease}); ; {
		c, err := u.connectToServer(ctx)
		if err == nil {
			c.End(errLeft)
		}

		if c.Server != "" && !errors.Is(err, workerapi.ErrUnavailable) {
			return c.Welcome
		}
		if !retry.Sleep(ctx, rand.N(pause.Next())) {
			return workerapi.Welcome{}
		}
	}
}

// connectToServer never returns nil: with a refusal the connection has its Welcome.
func (u *Uplink) connectToServer(ctx context.Context) (*connection, error) {
	c := &connection{overdue: make(chan context.Context)}
	nearest, err := u.dialNearest(ctx)
	if err != nil {
		return c, err
	}

	u.shunned[nearest.addr] = true
	defer context.AfterFunc(ctx, func() { nearest.Close() })()

	c.addr = nearest.addr
	secure, err := u.greetServer(ctx, nearest, &c.Welcome)
	if errors.Is(err, trust.ErrCloned) { // it names both machines, and the server is of no interest
		nearest.Close()
		return c, err
	}
	if err != nil {
		nearest.Close()
		return c, fmt.Errorf("%s: %w", nearest.addr, err)
	}

	_ = nearest.SetDeadline(time.Time{})
	u.shunned = map[string]bool{nearest.addr: true} // for when this connection has failed
	accept := func(ctx context.Context, name string, s net.Conn) {
		if name == workerapi.Request {
			u.cfg.ServeRequest(ctx, s)
		}
	}

	c.Link = link.New(secure, link.Config{
		Dialer:     true,
		Idle:       u.timings.Restart,
		Accept:     accept,
		MaxStreams: maxStreams,
		Notified:   func(notice []byte) { u.suspects.takeNotice(c, notice) },
		Pings:      u.newPings(c),
	})
	return c, nil
}

// greetServer leaves welcome zero for the server of a twin.
func (u *Uplink) greetServer(ctx context.Context, server dialed, welcome *workerapi.Welcome) (net.Conn, error) {
	hello := u.cfg.Hello
	hello.Process = u.Process()

	secure, err := u.exchangeGreetings(server.Conn, hello, welcome)
	if err != nil {
		return nil, err
	}

	if err := u.checkCluster(ctx, server.addr, welcome); err != nil {
		*welcome = workerapi.Welcome{}
		return nil, err
	}

	// A refusal may have no settings.
	if welcome.Settings != nil && u.cfg.Welcomed != nil {
		if err := u.cfg.Welcomed(*welcome); err != nil {
			return nil, err
		}
	}

	if welcome.Failure != nil {
		return nil, welcome.Failure
	}

	return secure, nil
}

// queuedConn renews its deadline at the server's first bytes, so that the wait for a turn does not cost the handshake.
type queuedConn struct {
	net.Conn
	timeout time.Duration
	hasTurn bool
}

func (c *queuedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.hasTurn {
		c.hasTurn = true
		_ = c.SetDeadline(time.Now().Add(c.timeout))
	}
	return n, err
}

func (u *Uplink) exchangeGreetings(
	raw net.Conn, hello workerapi.Hello, welcome *workerapi.Welcome,
) (secure net.Conn, err error) {
	_ = raw.SetDeadline(time.Now().Add(u.timings.Lease))
	if _, err = raw.Write([]byte{byte(peer.Workers)}); err == nil {
		secure, err = u.cfg.Credentials.Secure(&queuedConn{Conn: raw, timeout: u.timings.Lease})
	}

	_ = raw.SetDeadline(time.Now().Add(u.timings.Lease))
	if err == nil {
		err = workerapi.Send(secure, hello)
	}
	if err == nil {
		err = workerapi.Receive(secure, welcome)
	}

	return secure, workerapi.DecodeNotReady(err)
}

func (u *Uplink) dialTimeout() time.Duration { return min(u.timings.Lease/2, 10*time.Second) }

type dialed struct {
	net.Conn
	addr string
	err  error
}

// dialNearest connects to several servers, and keeps one of those that answer about as soon as the first. One that has
// failed is left out until all have.
func (u *Uplink) dialNearest(ctx context.Context) (dialed, error) {
	all := u.listServers(ctx)
	addrs := slices.DeleteFunc(slices.Clone(all), func(addr string) bool { return u.shunned[addr] })
	if len(addrs) == 0 {
		addrs, u.shunned = all, map[string]bool{}
	}

	ctx, cancel := context.WithTimeout(ctx, u.dialTimeout())
	defer cancel()

	began, chosen, results := time.Now(), rand.Perm(len(addrs))[:min(len(addrs), maxDialed)], make(chan dialed)
	for _, i := range chosen {
		go func() {
			c, err := u.cfg.Network.DialContext(ctx, "tcp", addrs[i])
			results <- dialed{c, addrs[i], err}
		}()
	}

	var near []dialed
	var failures []string
	for range chosen {
		if r := <-results; r.err != nil {
			failures = append(failures, r.err.Error())
		} else {
			near = append(near, r)
			if len(near) == 1 {
				others := time.AfterFunc(time.Since(began)/2+equallyNear, cancel)
				defer others.Stop()
			}
		}
	}

	if len(near) == 0 {
		clear(u.shunned)
		return dialed{}, errors.New(strings.Join(failures, "; "))
	}

	rand.Shuffle(len(near), func(i, j int) { near[i], near[j] = near[j], near[i] })
	for _, other := range near[1:] {
		other.Close()
	}

	return near[0], nil
}
