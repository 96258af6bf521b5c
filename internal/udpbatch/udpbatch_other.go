//go:build !linux

package udpbatch

import (
	"context"
	"errors"
	"net"
	"syscall"
)

// Listen opens a UDP address and returns the given number of Sockets that share it. room is the size of Message.Room.
func Listen(ctx context.Context, address string, sockets, room int) ([]Socket, error) {
	return ListenWith(ctx, net.ListenConfig{}, "udp", address, sockets, room)
}

// FreeBind is a Control function that fails: only Linux binds an address that the machine does not have.
func FreeBind(string, string, syscall.RawConn) error { return errors.ErrUnsupported }

// ListenWith is Listen with options for each socket, and with a network: "udp", "udp4" or "udp6".
func ListenWith(
	ctx context.Context, lc net.ListenConfig, network, address string, sockets, room int,
) ([]Socket, error) {
	pc, err := lc.ListenPacket(ctx, network, address)
	if err != nil {
		return nil, err
	}
	all := make([]Socket, sockets)
	for i := range all {
		all[i] = FromPacketConn(pc, room)
	}
	return all, nil
}

// ListenWhole opens one socket for a relay: it truncates nothing, and has no Room.
func ListenWhole(ctx context.Context, address string) (Socket, error) {
	pc, err := new(net.ListenConfig).ListenPacket(ctx, "udp", address)
	if err != nil {
		return nil, err
	}
	return WholeFromPacketConn(pc), nil
}
