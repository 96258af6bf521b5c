package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"

	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

// memoryPorts maps the addresses that pods listen on to ports of their nodes' hosts, which have only one address each.
type memoryPorts struct {
	mu   sync.Mutex
	real map[string]string
}

// memoryPodNetwork is one node's PodNetwork.Network in a cluster that is InMemory. A pod is reachable while its node
// is. UDP is not mapped.
type memoryPodNetwork struct {
	*memnet.Host
	ports *memoryPorts
}

func isPodAddress(address string) bool {
	addr, err := netip.ParseAddrPort(address)
	return err == nil && addr.Addr().IsLoopback()
}

func (n memoryPodNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	if !isPodAddress(address) {
		return n.Host.Listen(ctx, network, address)
	}

	n.ports.mu.Lock()
	defer n.ports.mu.Unlock()

	if n.ports.real[address] != "" {
		return nil, &net.OpError{Op: "listen", Net: network, Err: syscall.EADDRINUSE}
	}

	l, err := n.Host.Listen(ctx, "tcp", netip.AddrPortFrom(n.Addr(), 0).String())
	if err != nil {
		return nil, err
	}

	n.ports.real[address] = l.Addr().String()
	return &mappedListener{l, sync.OnceFunc(func() {
		n.ports.mu.Lock()
		defer n.ports.mu.Unlock()
		delete(n.ports.real, address)
	})}, nil
}

func (n memoryPodNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if !isPodAddress(address) {
		return n.Host.DialContext(ctx, network, address)
	}

	n.ports.mu.Lock()
	real := n.ports.real[address]
	n.ports.mu.Unlock()

	if real == "" {
		return nil, &net.OpError{
			Op:   "dial",
			Net:  network,
			Addr: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address)),
			Err:  syscall.ECONNREFUSED,
		}
	}

	return n.Host.DialContext(ctx, network, real)
}

type mappedListener struct {
	net.Listener
	unmap func()
}

func (l *mappedListener) Close() error {
	l.unmap()
	return l.Listener.Close()
}

// explainMissingAddress adds advice to the error of a pod that has listened on its own address by itself, on a machine
// that lacks that address.
func explainMissingAddress(run func(context.Context, Running) error) func(context.Context, Running) error {
	return func(ctx context.Context, r Running) error {
		err := run(ctx, r)
		failed, isNet := errors.AsType[*net.OpError](err)
		if !isNet || failed.Op != "listen" || failed.Addr == nil {
			return err
		}

		addr, _ := netip.ParseAddrPort(failed.Addr.String()) // the machine lacks no other kind of address
		if !loopback.Lacks(addr.Addr()) {
			return err
		}

		return fmt.Errorf("%w; this machine has only 127.0.0.1, so use Running.Listen, or listen on Running.Addr", err)
	}
}
