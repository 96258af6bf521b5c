//go:build !linux

package udpbatch

import (
	"context"
	"net"
)

// Listen opens a UDP address and returns the given number of Sockets that share it. room is the size of Message.Room.
func Listen(ctx context.Context, address string, sockets, room int) ([]Socket, error) {
	pc, err := new(net.ListenConfig).ListenPacket(ctx, "udp", address)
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
