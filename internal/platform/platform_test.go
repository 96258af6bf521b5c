package platform

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestClassesOfRealSocketErrors(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	defer listener.Close()

	addr := listener.Addr().String()
	if _, err := net.Listen("tcp", addr); !IsAddrInUse(err) || IsAddrNotAvailable(err) {
		t.Errorf("a port that is taken gives %v", err)
	}
	if _, err := net.Listen("tcp", "192.0.2.1:0"); err != nil && (!IsAddrNotAvailable(err) || IsAddrInUse(err)) {
		t.Errorf("a foreign address gives %v", err) // a machine may be set to allow it
	}

	client, err := net.Dial("tcp", addr)
	check(t, err)
	defer client.Close()

	server, err := listener.Accept()
	check(t, err)
	check(t, server.(*net.TCPConn).SetLinger(0))
	check(t, server.Close())
	_, err = client.Read(make([]byte, 1))
	if errors.Is(err, io.EOF) { // Wine closes in order first, so only a write draws the reset
		for err = nil; err == nil; {
			_, err = client.Write([]byte{0})
		}
	}
	if !IsConnReset(err) || IsConnRefused(err) {
		t.Errorf("an aborted connection gives %v", err)
	}

	// Nobody can listen on the port of a connected socket, whereas another test might take one that was closed.
	holder, err := net.DialTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}, listener.Addr().(*net.TCPAddr))
	check(t, err)
	defer holder.Close()

	if _, err := net.Dial("tcp", holder.LocalAddr().String()); !IsConnRefused(err) || IsConnReset(err) {
		t.Errorf("a closed port gives %v", err)
	}
}

func TestClassesHaveThePOSIXErrorsEverywhere(t *testing.T) {
	for errno, is := range map[syscall.Errno]func(error) bool{
		syscall.ECONNREFUSED: IsConnRefused,
		syscall.ETIMEDOUT:    IsConnTimedOut,
		syscall.EHOSTDOWN:    IsHostUnreachable,
		syscall.EDQUOT:       IsDiskFull,
		syscall.EBUSY:        IsFileInUse,
		syscall.EIO:          func(err error) bool { return DiskFailure(err) != nil },
	} {
		wrapped := errors.Join(syscall.EPIPE, fmt.Errorf("doing: %w", errno))
		if !is(wrapped) || is(syscall.EPIPE) || is(nil) {
			t.Errorf("the class of %v is wrong", errno)
		}
	}
}

func TestLongDatagramsAreTruncated(t *testing.T) {
	server, err := net.ListenPacket("udp", "127.0.0.1:0")
	check(t, err)
	defer server.Close()

	client, err := net.Dial("udp", server.LocalAddr().String())
	check(t, err)
	defer client.Close()

	ReportClosedPort(client)
	deadline := time.Now().Add(time.Minute)
	check(t, errors.Join(server.SetDeadline(deadline), client.SetDeadline(deadline)))

	long, buffer := bytes.Repeat([]byte("0123456789"), 300), NewDatagramBuffer(100)
	_, err = client.Write(long)
	check(t, err)

	data, from, err := buffer.ReceiveFrom(server)
	if err != nil || !bytes.Equal(data, long[:100]) || from.String() != client.LocalAddr().String() {
		t.Fatalf("the server has %d bytes from %v: %v", len(data), from, err)
	}

	_, err = server.WriteTo(long, from)
	check(t, err)
	if data, err := buffer.Receive(client); err != nil || !bytes.Equal(data, long[:100]) {
		t.Errorf("the client has %d bytes: %v", len(data), err)
	}

	if _, err := client.Write(make([]byte, 1<<16)); !IsDatagramTooLong(err) {
		t.Errorf("sending 64 KiB gives %v", err)
	}
}

// failingConn returns its errors, and then a datagram.
type failingConn struct {
	net.PacketConn
	errs []error
}

func (c *failingConn) ReadFrom(b []byte) (int, net.Addr, error) {
	if len(c.errs) == 0 {
		return copy(b, "next"), &net.UDPAddr{}, nil
	}

	err := c.errs[0]
	c.errs = c.errs[1:]
	return 0, nil, &net.OpError{Op: "read", Net: "udp", Err: err}
}

func TestOnlyErrorsOfOneDatagramAreSkipped(t *testing.T) {
	conn, buffer := &failingConn{errs: []error{syscall.EMSGSIZE, net.ErrClosed, syscall.EMSGSIZE}}, NewDatagramBuffer(9)
	if _, _, err := buffer.ReceiveFrom(conn); !errors.Is(err, net.ErrClosed) {
		t.Errorf("the first call gives %v", err)
	}
	if data, _, err := buffer.ReceiveFrom(conn); err != nil || string(data) != "next" {
		t.Errorf("the second call gives %q, %v", data, err)
	}
}

func TestLockIsExclusiveUntilClose(t *testing.T) {
	name := filepath.Join(t.TempDir(), "lock")
	for range 2 {
		lock, err := LockFile(name)
		check(t, err)
		if _, err := LockFile(name); !errors.Is(err, ErrLocked) {
			t.Errorf("a second lock gives %v", err)
		}
		check(t, lock.Close())
	}
}

func writePrivate(t *testing.T, name, content string) {
	t.Helper()
	file, err := OpenPrivate(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL)
	check(t, err)
	_, err = file.WriteString(content)
	check(t, errors.Join(err, file.Close()))
}

func TestFilesAtLongPaths(t *testing.T) {
	long := strings.Repeat("d", 100)
	dir := filepath.Join(t.TempDir(), long, long, long)
	check(t, MkdirAllPrivate(dir))
	check(t, MkdirAllPrivate(dir))
	if err := MkdirPrivate(dir); !errors.Is(err, fs.ErrExist) {
		t.Errorf("making the directory again gives %v", err)
	}

	from, to := filepath.Join(dir, "from"), filepath.Join(dir, "to")
	writePrivate(t, from, "new")
	writePrivate(t, to, "old")
	if _, err := OpenPrivate(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL); !errors.Is(err, fs.ErrExist) {
		t.Errorf("creating the file again gives %v", err)
	}

	check(t, Rename(from, to))
	check(t, SyncDir(dir))
	if got, err := os.ReadFile(to); string(got) != "new" {
		t.Errorf("the file has %q, %v", got, err)
	}
	if err := Rename(from, to); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("renaming a missing file gives %v", err)
	}
}
