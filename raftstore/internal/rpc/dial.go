package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// candidateAddresses returns the addresses that a node may have, the advertised one first.
func (e *Endpoint) candidateAddresses(id datadir.NodeID) (addrs []string) {
	if a := e.PeerAddress(id); a != "" {
		addrs = append(addrs, a)
	}
	for _, a := range e.cfg.Addresses(id) {
		if a != "" && (len(addrs) == 0 || a != addrs[0]) {
			addrs = append(addrs, a)
		}
	}
	return addrs
}

// IsPortClosed reports whether every known address of a node refuses connections. A timeout does not count.
func (e *Endpoint) IsPortClosed(id datadir.NodeID) bool {
	ctx, cancel := context.WithTimeout(e.ctx, e.cfg.Timeout)
	defer cancel()

	addrs := e.candidateAddresses(id)
	for _, a := range addrs {
		c, err := e.cfg.Network.DialContext(ctx, "tcp", a)
		if err == nil {
			_ = c.Close()
			return false
		}
		if !platform.IsConnRefused(err) {
			return false
		}
	}

	return len(addrs) > 0
}

// dialNode tries a node's candidate addresses in order.
func (e *Endpoint) dialNode(ctx context.Context, purpose byte, to datadir.NodeID) (*conn, error) {
	addrs := e.candidateAddresses(to)
	if len(addrs) == 0 {
		return nil, fmt.Errorf("rpc: no address of %s is known", to)
	}

	end, ok := ctx.Deadline()
	if !ok {
		end = time.Now().Add(e.cfg.Timeout)
	}

	// Among several addresses, each must still get the time to reach a distant node.
	share := max(time.Until(end)/time.Duration(len(addrs)), 2*e.SlowRoundTrip(to))
	var errs []error
	for _, a := range addrs {
		one, cancel := context.WithTimeout(ctx, share)
		c, err := e.dialAddress(one, purpose, to, a)
		cancel()
		if err == nil {
			return c, nil
		}
		errs = append(errs, err)
	}

	return nil, errors.Join(errs...)
}

// dialAddress connects and exchanges hellos. ctx does not limit the lifetime of the connection.
func (e *Endpoint) dialAddress(ctx context.Context, purpose byte, to datadir.NodeID, addr string) (*conn, error) {
	key := string(to) + "@" + addr
	if err := e.checkDialBackoff(key); err != nil {
		return nil, err
	}

	began := time.Now()
	nc, err := e.cfg.Network.DialContext(ctx, "tcp", addr)
	roundTrip := time.Since(began)
	if err != nil {
		e.recordConnOutcome("to "+addr, err)
		return nil, err
	}

	nc, err = prepareOutbound(nc, e.cfg.TLS, to.Name())
	if err != nil {
		return nil, err
	}

	c := e.registerConn(nc)
	if c == nil {
		return nil, errClosed
	}

	// The peer is up, and may be distant or busy. A new attempt would only repeat its work, so the handshake gets as
	// long as the peer allows for it.
	end, _ := ctx.Deadline()
	if needed := time.Now().Add(max(helloTimeout, 5*min(roundTrip, e.cfg.Timeout/2))); needed.After(end) {
		extended, cancel := context.WithDeadline(e.ctx, needed)
		defer cancel()
		ctx, end = extended, needed
	}

	_ = c.SetDeadline(end)
	peer, err := e.sendHello(ctx, c, purpose, to)
	e.updateDialBackoff(key, err)
	e.recordConnOutcome("to "+addr, err)

	if err != nil {
		c.closeAbruptly()
		e.recordFailedHello("out", addr, err)
		return nil, err
	}

	_ = c.SetDeadline(time.Time{})
	e.SetPeerAddress(peer.id, peer.addr)
	c.peer, c.traffic = peer.id, e.TrafficWith(peer.id)
	c.traffic.recordLatency(roundTrip)
	return c, nil
}

// prepareOutbound adds TLS, if there is a configuration, to a new connection. On error it closes the connection.
func prepareOutbound(nc net.Conn, base *tls.Config, nodeName string) (net.Conn, error) {
	disableNagle(nc)
	if base == nil {
		return nc, nil
	}

	cfg, err := certs.Dialling(base, nc, nodeName)
	if err != nil {
		_ = nc.Close()
		return nil, fmt.Errorf("rpc: TLS configuration: %w", err)
	}

	return tls.Client(nc, cfg), nil
}

func disableNagle(nc net.Conn) {
	if t, ok := nc.(*net.TCPConn); ok {
		_ = t.SetNoDelay(true)
	}
}
