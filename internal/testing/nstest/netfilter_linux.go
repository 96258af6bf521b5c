package nstest

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// RequireNetfilter skips t under an emulator that has no netlink sockets for nftables and connection tracking, such as
// QEMU. On a real kernel it never skips.
func RequireNetfilter(t testing.TB) {
	t.Helper()
	emulator := os.Getenv("CLUSTERPARTS_EMULATOR") // set by .ci/on
	if emulator == "" {
		return
	}

	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
	if err != nil {
		t.Skipf("%s has no netlink sockets for netfilter: %v", emulator, err)
	}
	_ = unix.Close(fd) // nothing was sent
}

// NewWithNetfilter is New for a test that programs nftables. It calls RequireNetfilter.
func NewWithNetfilter(t testing.TB) *Net {
	t.Helper()
	RequireNetfilter(t)
	return New(t)
}
