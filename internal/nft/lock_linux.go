package nft

import (
	"errors"
	"fmt"
	"io"
	"syscall"

	"github.com/mdlayher/socket"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/conntrack"
)

// lockTable locks the table by binding an nflog group to which nothing is logged. A group has one listener per network
// namespace, binding it needs CAP_NET_ADMIN, and the kernel releases it however the process ends. Without nflog the
// fallback is an abstract Unix socket, which any local user could bind first.
func lockTable(cfg Config, netns int) (io.Closer, error) {
	name := "clusterparts/nft/inet/" + cfg.Table
	l, err := conntrack.OpenLog(conntrack.LogConfig{NetNS: cfg.NetNS, Group: lockGroup(name)})
	if err == nil {
		return l, nil
	}
	if errors.Is(err, syscall.EINVAL) { // the kernel has no nflog
		return lockAbstractSocket(name, netns)
	}

	if errors.Is(err, conntrack.ErrGroupInUse) {
		return nil, fmt.Errorf("nft: table %s: %w", cfg.Table, ErrInUse)
	}

	return nil, wrapErrno("locking the table", err)
}

// lockGroup picks a group in the upper half, away from the numbers that people assign manually.
func lockGroup(name string) uint16 { return 1<<15 | uint16(setID(name)>>1) }

func lockAbstractSocket(name string, netns int) (io.Closer, error) {
	s, err := socket.Socket(unix.AF_UNIX, unix.SOCK_DGRAM, 0, "nft-table", &socket.Config{NetNS: netns})
	if err != nil {
		return nil, wrapErrno("locking the table", err)
	}

	if err := s.Bind(&unix.SockaddrUnix{Name: "@" + name}); err != nil {
		s.Close()
		if errors.Is(err, syscall.EADDRINUSE) {
			return nil, fmt.Errorf("nft: %s: %w", name, ErrInUse)
		}
		return nil, wrapErrno("locking the table", err)
	}

	return s, nil
}
