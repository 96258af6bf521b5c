package peer

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"
)

// The link between two servers can break while both keep their leases. A request then takes a detour: a third server
// joins two connections. TLS runs from end to end within them, so that server can neither read nor forge the request,
// and the server that is asked needs to know nothing of detours.

// DetourRequest is the name under which a server serves [Endpoint.AcceptDetour].
const DetourRequest = "detour"

// maxDetours bounds what a dial of a dead server costs a cluster with many servers.
const maxDetours = 3

// Detours has the servers to which, and through which, a detour may lead. It is safe for concurrent use.
type Detours struct {
	// Delay is how long a dial waits for one way before it also tries the next.
	Delay time.Duration

	mu      sync.Mutex
	servers map[string]netip.AddrPort
}

// SetServer adds a server, or changes its address.
func (d *Detours) SetServer(name string, addr netip.AddrPort) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.servers == nil {
		d.servers = map[string]netip.AddrPort{}
	}
	d.servers[name] = addr
}

// RemoveServer ignores a name that is no server's.
func (d *Detours) RemoveServer(name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.servers, name)
}

func (d *Detours) findServer(name string) (addr netip.AddrPort, isKnown bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	addr, isKnown = d.servers[name]
	return addr, isKnown
}

// hop is a server through which a detour leads.
type hop struct {
	name string
	addr netip.AddrPort
}

// chooseHops returns none unless to is another server. The choice varies, so a later dial tries other servers.
func (d *Detours) chooseHops(from, to string) (hops []hop) {
	if d == nil || from == to {
		return nil
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	if _, isServer := d.servers[to]; !isServer {
		return nil
	}

	for name, addr := range d.servers {
		if name != from && name != to {
			hops = append(hops, hop{name, addr})
		}
		if len(hops) == maxDetours {
			break
		}
	}

	return hops
}

// AcceptDetour is a [Handler] for an endpoint with Detours. Its argument is a name and no address, so a caller reaches
// only the requests of a server.
func (e *Endpoint) AcceptDetour(_ string, args json.RawMessage) (func(context.Context, *Conn) error, error) {
	var to string
	if err := json.Unmarshal(args, &to); err != nil {
		return nil, err
	}

	addr, isServer := e.Detours.findServer(to)
	if !isServer {
		return nil, fmt.Errorf("%.80q is no server that is up", to)
	}

	return func(ctx context.Context, c *Conn) error {
		onward, err := e.connect(ctx, to, addr)
		if err != nil {
			return err
		}
		return c.Join(ctx, onward, func() error { return c.SendLine(reply{}) })
	}, nil
}

// openDetour is openDirect through another server.
func (e *Endpoint) openDetour(ctx context.Context, to string, via hop) (*Conn, error) {
	outer, err := e.openDirect(ctx, via.name, via.addr, func() {})
	if err != nil {
		return nil, err
	}

	err = outer.prepare(ctx, func() error {
		if err := e.sendRequest(outer, via.name, DetourRequest, to); err != nil {
			return err
		}
		return outer.ReceiveLine(new(reply)) // once it has reached the other server
	})
	if err != nil {
		return nil, err
	}

	return e.secureNew(ctx, outer, to)
}

// openDirect returns a connection that is ready for a request. It calls connected before the handshake.
func (e *Endpoint) openDirect(ctx context.Context, to string, addr netip.AddrPort, connected func()) (*Conn, error) {
	raw, err := e.connect(ctx, to, addr)
	if err != nil {
		return nil, err
	}

	connected()
	return e.secureNew(ctx, raw, to)
}

func (e *Endpoint) secureNew(ctx context.Context, raw net.Conn, to string) (*Conn, error) {
	c := newConn(raw, func() { raw.Close() })
	if err := c.prepare(ctx, func() error { return e.secure(c, to) }); err != nil {
		return nil, err
	}
	return c, nil
}

// prepare runs a step on a new connection, and closes the connection if the step fails or ctx ends meanwhile.
func (c *Conn) prepare(ctx context.Context, step func() error) error {
	stop := context.AfterFunc(ctx, func() { c.Close() })
	err := step()
	if !stop() {
		err = context.Cause(ctx)
	}

	if err != nil {
		c.Close()
	}
	return err
}

// attempt is the outcome of one way to a node.
type attempt struct {
	conn     *Conn
	err      error
	isDirect bool
}

// openAnyWay returns the first connection that is ready for a request, or the error of the direct way. Each dial begins
// with that way, so nothing has to notice that a link is back. Only one way gets the request.
func (e *Endpoint) openAnyWay(ctx context.Context, to string, addr netip.AddrPort) (*Conn, error) {
	hops := e.Detours.chooseHops(e.Node, to)
	if len(hops) == 0 {
		return e.openDirect(ctx, to, addr, func() {})
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	next := time.NewTimer(e.Detours.Delay)
	defer next.Stop()

	// A server that has accepted the connection is probably slow, and more handshakes would make it slower.
	postponeDetours := func() { next.Reset(max(e.Detours.Delay, e.DialTimeout/3)) }

	ended := make(chan attempt)
	go func() {
		c, err := e.openDirect(ctx, to, addr, postponeDetours)
		ended <- attempt{conn: c, err: err, isDirect: true}
	}()

	var first *Conn
	var directErr error
	for running := 1; running > 0; {
		select {
		case <-next.C:
		case a := <-ended:
			running--
			switch {
			case a.err == nil && first == nil:
				first = a.conn
				cancel()
			case a.err == nil:
				a.conn.Close()
			case a.isDirect:
				directErr = a.err
			}
		}

		if len(hops) > 0 && ctx.Err() == nil {
			via := hops[0]
			hops = hops[1:]
			running++
			next.Reset(e.Detours.Delay)
			go func() { ended <- e.tryDetour(ctx, to, via) }()
		}
	}

	if first == nil {
		return nil, directErr
	}
	return first, nil
}

func (e *Endpoint) tryDetour(ctx context.Context, to string, via hop) attempt {
	ctx, cancel := context.WithTimeout(ctx, e.DialTimeout)
	defer cancel()

	c, err := e.openDetour(ctx, to, via)
	return attempt{conn: c, err: err}
}
