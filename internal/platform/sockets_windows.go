package platform

import (
	"errors"
	"net"
	"syscall"
	"unsafe"

	"golang.org/x/sys/windows"
)

// ExitResetsConns is true where the peers of a process that exits see a reset, and not an orderly close.
const ExitResetsConns = true

// minDatagramSpace holds any datagram. With less, the read of a longer one fails, and does not name the sender.
const minDatagramSpace = 1 << 16

// isDeliveryReport reports whether a read has failed because an earlier datagram to some peer has met a closed port or
// has run out of hops. Go turns these reports off, but a custom Network may have made its socket in another way.
func isDeliveryReport(err error) bool {
	return errors.Is(err, windows.WSAECONNRESET) || errors.Is(err, windows.WSAENETRESET) ||
		errors.Is(err, windows.ERROR_PORT_UNREACHABLE)
}

func reportClosedPort(conn net.Conn) {
	socket, isSystems := conn.(syscall.Conn)
	if !isSystems {
		return
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return
	}

	_ = raw.Control(func(fd uintptr) {
		on, returned := uint32(1), uint32(0)
		_ = windows.WSAIoctl(windows.Handle(fd), windows.SIO_UDP_CONNRESET,
			(*byte)(unsafe.Pointer(&on)), uint32(unsafe.Sizeof(on)), nil, 0, &returned, nil, 0)
	})
}
