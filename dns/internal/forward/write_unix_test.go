//go:build unix

package forward

import (
	"errors"
	"net"
	"os"
	"syscall"
	"testing"
	"time"
)

// If the socket buffer is full, a write drops the packet instead of blocking.
func TestWriteNeverWaits(t *testing.T) {
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_DGRAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(fds[1])

	file := os.NewFile(uintptr(fds[0]), "")
	conn, err := net.FileConn(file)
	if err != nil {
		t.Fatal(err)
	}

	file.Close()
	defer conn.Close()

	conn.SetWriteDeadline(time.Now().Add(15 * time.Second))
	l := newUpstreamConn(conn)
	for range 1 << 20 {
		if err := l.writePacket(make([]byte, 1000)); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal("it waits")
		} else if err != nil {
			return
		}
	}

	t.Error("the buffer takes everything")
}
