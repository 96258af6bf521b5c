package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
	"golang.org/x/sys/unix"
)

const connectLimit = 2 * time.Second

// newNamespace makes a network namespace; where that is not permitted the row cannot be judged.
func newNamespace() (*netns.NS, error) {
	if err := netns.Permitted(); err != nil {
		return nil, fmt.Errorf("%w: no network namespace may be made: %w", errUnjudged, err)
	}
	return netns.New()
}

// acceptConnections accepts and closes connections until the function that it returns is called.
func acceptConnections(ns *netns.NS, at ...netip.AddrPort) (stop func() error, err error) {
	var listeners []net.Listener
	var wg sync.WaitGroup
	stop = func() (err error) {
		for _, l := range listeners {
			err = errors.Join(err, l.Close())
		}
		wg.Wait()
		return err
	}

	err = ns.Do(func() error {
		for _, a := range at {
			l, err := net.Listen("tcp4", a.String())
			if err != nil {
				return err
			}
			listeners = append(listeners, l)
		}
		return nil
	})

	if err != nil {
		return nil, errors.Join(err, stop())
	}

	for _, l := range listeners {
		wg.Go(func() {
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				_ = c.Close()
			}
		})
	}

	return stop, nil
}

// tcpClient is a client's namespace and the address that it connects to.
type tcpClient struct {
	ns *netns.NS
	to netip.AddrPort
}

// timeConnects makes n TCP connects and returns how long each took. It blocks a thread, so that the Go scheduler has no
// part in the figure.
func (c tcpClient) timeConnects(n int) (took []time.Duration, err error) {
	err = c.ns.Do(func() error {
		for range n {
			d, err := timeConnect(c.to, connectLimit)
			if err != nil {
				return fmt.Errorf("connecting to %s: %w", c.to, err)
			}
			took = append(took, d)
		}
		return nil
	})

	return took, err
}

// connectMedians returns the median TCP connect times of two alternating clients, in microseconds.
func connectMedians(ctx context.Context, ours, theirs tcpClient) (o, t float64, err error) {
	m, err := connectMediansOf(ctx, ours, theirs)
	if err != nil {
		return 0, 0, err
	}
	return m[0], m[1], nil
}

// connectMediansOf is connectMedians for any number of clients.
func connectMediansOf(ctx context.Context, clients ...tcpClient) ([]float64, error) {
	const turns, each = 100, 30
	took := make([][]time.Duration, len(clients))
	for range turns {
		for i, c := range clients {
			d, err := c.timeConnects(each)
			if err = errors.Join(err, ctx.Err()); err != nil {
				return nil, err
			}
			took[i] = append(took[i], d...)
		}
	}

	medians := make([]float64, len(clients))
	for i := range took {
		medians[i] = medianMicros(took[i])
	}

	return medians, nil
}

// checkDenied returns an error unless a connect from the namespace goes unanswered.
func checkDenied(ns *netns.NS, to netip.AddrPort) error {
	return ns.Do(func() error {
		_, err := timeConnect(to, 100*time.Millisecond)
		switch {
		case err == nil:
			return fmt.Errorf("%s was reached, and should not have been", to)
		case errors.Is(err, unix.EINPROGRESS), errors.Is(err, unix.ETIMEDOUT), errors.Is(err, unix.EAGAIN),
			errors.Is(err, unix.EALREADY):
			// The last after a signal.
			return nil
		default:
			return fmt.Errorf("%s should have been silent: %w", to, err)
		}
	})
}

// timeConnect makes one connection on the calling thread, and resets it.
func timeConnect(to netip.AddrPort, limit time.Duration) (time.Duration, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, os.NewSyscallError("socket", err)
	}
	defer unix.Close(fd) //nolint:errcheck // there is nothing to lose

	timeout := unix.NsecToTimeval(limit.Nanoseconds())
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &timeout); err != nil {
		return 0, os.NewSyscallError("setsockopt", err)
	}

	// A reset leaves no port behind in TIME_WAIT.
	if err := unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}); err != nil {
		return 0, os.NewSyscallError("setsockopt", err)
	}

	addr := unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}
	from := time.Now()
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.Connect(fd, &addr)
	}

	return time.Since(from), os.NewSyscallError("connect", err)
}
