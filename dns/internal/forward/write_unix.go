//go:build unix

package forward

import "syscall"

// writePacket sends one packet or fails. Unlike the connection's Write, it never waits for space in the socket buffer,
// which a neighbor that does not answer ARP can fill for seconds.
func (uc *upstreamConn) writePacket(b []byte) error {
	if uc.raw == nil {
		_, err := uc.conn.Write(b)
		return err
	}

	var failed error
	err := uc.raw.Write(func(fd uintptr) bool {
		_, failed = syscall.Write(int(fd), b)
		return true
	})

	if err != nil {
		return err
	}

	return failed
}
