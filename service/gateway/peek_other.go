//go:build !unix

package gateway

import "net"

func newSocketPeeker(net.Conn) func() bool { return nil }
