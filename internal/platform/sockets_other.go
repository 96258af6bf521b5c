//go:build !windows

package platform

import "net"

// ExitResetsConns is true where the peers of a process that exits see a reset. Here they see an orderly close, unless
// the process has left data unread.
const ExitResetsConns = false

const minDatagramSpace = 0

// isDeliveryReport is false, since only connected sockets hear of ICMP's errors here.
func isDeliveryReport(error) bool { return false }

func reportClosedPort(net.Conn) {}
