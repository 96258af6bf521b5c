package main

import (
	"context"
	"net"
	"sync"

	"github.com/clusterparts/clusterparts/internal/memnet"
)

// host is a machine that can stall: its member blocks on sending and receives nothing while its clock runs on, as in
// the Lifeguard paper. (A paused memnet host alone would still accept sends.)
type host struct {
	*memnet.Host
	mu      sync.Mutex
	stalled chan struct{} // closed when the stall ends; nil while running
}

func (h *host) stall() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.stalled = make(chan struct{})
	h.Pause()
}

func (h *host) resume() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.Resume()
	close(h.stalled)
	h.stalled = nil
}

// wait returns when the host runs.
func (h *host) wait() {
	h.mu.Lock()
	stalled := h.stalled
	h.mu.Unlock()
	if stalled != nil {
		<-stalled
	}
}

func (h *host) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	c, err := h.Host.ListenPacket(ctx, network, address)
	return stallingConn{c, h}, err
}

func (h *host) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	h.wait()
	return h.Host.DialContext(ctx, network, address)
}

type stallingConn struct {
	net.PacketConn
	host *host
}

func (p stallingConn) WriteTo(b []byte, to net.Addr) (int, error) {
	p.host.wait()
	return p.PacketConn.WriteTo(b, to)
}
