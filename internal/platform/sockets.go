package platform

import "net"

// FreePortTries is how often to ask for a TCP port, until [IsAddrInUse] is false for the same UDP port. Windows hands
// out ports in sequence, and Hyper-V reserves runs of several hundred for each protocol.
const FreePortTries = 2000

// DatagramBuffer receives datagrams as Linux does: one that is too long is truncated, and keeps its sender. The data
// that a call returns is valid until the next call.
type DatagramBuffer struct {
	space []byte
	limit int
}

// NewDatagramBuffer returns a buffer that truncates datagrams to limit bytes.
func NewDatagramBuffer(limit int) DatagramBuffer {
	return DatagramBuffer{make([]byte, max(limit, minDatagramSpace)), limit}
}

// ReceiveFrom waits for a datagram on a socket that serves many peers. It skips the errors that concern only one of
// them, since any sender could cause those.
func (b DatagramBuffer) ReceiveFrom(conn net.PacketConn) (data []byte, from net.Addr, err error) {
	for {
		n, from, err := conn.ReadFrom(b.space)
		if !IsDatagramTooLong(err) && !isDeliveryReport(err) {
			return b.truncate(n), from, err
		}
	}
}

// Receive waits for a datagram on a connected socket.
func (b DatagramBuffer) Receive(conn net.Conn) (data []byte, err error) {
	for {
		n, err := conn.Read(b.space)
		if !IsDatagramTooLong(err) {
			return b.truncate(n), err
		}
	}
}

func (b DatagramBuffer) truncate(n int) []byte { return b.space[:min(max(n, 0), b.limit)] }

// ReportClosedPort makes a read on a connected UDP socket fail when the peer's port turns out to be closed. Unix does
// that by itself, but on Windows Go turns it off. If it cannot be done, the peer only seems silent.
func ReportClosedPort(conn net.Conn) { reportClosedPort(conn) }
