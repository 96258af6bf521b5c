package clusterparts

import (
	"context"
	"net"
)

// Network is the interface through which a part listens and dials. A nil Network in a Config means the operating
// system's network. Tests supply an in-memory network, so that they can simulate partitions, loss and latency without
// real time or privileges.
//
// The methods work like the methods of [net.ListenConfig] and [net.Dialer], with the same networks ("tcp", "udp") and
// addresses.
type Network interface {
	Listen(ctx context.Context, network, address string) (net.Listener, error)
	ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error)
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// SystemNetwork is the operating system's network, and the default [Network] of every Config.
type SystemNetwork struct{}

// Listen listens on a stream address.
func (SystemNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return new(net.ListenConfig).Listen(ctx, network, address)
}

// ListenPacket listens on a packet address.
func (SystemNetwork) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	return new(net.ListenConfig).ListenPacket(ctx, network, address)
}

// DialContext connects to an address.
func (SystemNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, address)
}
