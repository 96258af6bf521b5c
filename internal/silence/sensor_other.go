//go:build !linux

package silence

import "net"

func newKernelSensor(net.Conn) sensor { return nil }
