//go:build !unix

package gateway

import "net"

type socketPeeker struct{}

func newSocketPeeker(net.Conn) *socketPeeker { return nil }

func (*socketPeeker) sendIfQuiet(func() bool) bool { return false }

func isDisconnected(net.Conn) bool { return false }
