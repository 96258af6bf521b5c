package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/netns"
)

// process is a pod's function that, like the processes of cluster.Processes, runs on while its node process is
// restarted.
type process struct {
	key     string
	addr    netip.Addr
	ns      *netns.NS            // open, so that the pod's namespace lasts; nil in user space
	viaNode clusterparts.Network // nil unless the machines share 127.0.0.1
	cancel  context.CancelFunc
	failed  chan error
	ended   chan struct{}
}

// runAsProcess starts the pod, or attaches to it if it runs.
func (m *machine) runAsProcess(
	ctx context.Context, r cluster.Running, program func(context.Context, cluster.Running) error,
) (err error) {
	p := m.findProcess(r.Key())
	if p == nil {
		p, err = m.startProcess(r, program)
		if err != nil {
			return err
		}
	}

	select {
	case err = <-p.failed:
	case <-ctx.Done():
		if errors.Is(context.Cause(ctx), cluster.ErrNodeClosed) {
			return cluster.ErrDetached
		}
	}

	m.stopProcess(p)
	return err
}

func (m *machine) startProcess(
	r cluster.Running, program func(context.Context, cluster.Running) error,
) (_ *process, err error) {
	p := &process{key: r.Key(), addr: r.Status.Addrs[0], failed: make(chan error, 1), ended: make(chan struct{})}
	if r.NetNS != "" {
		p.ns, err = netns.Open(r.NetNS)
		if err != nil {
			return nil, err
		}
		r.Network = p.ns
	}
	if m.testbed.ports != nil {
		p.viaNode = r.Network
	}

	ctx, cancel := context.WithCancel(context.Background())
	p.cancel = cancel
	go func() {
		defer close(p.ended)
		if err := program(ctx, r); err != nil {
			p.failed <- err
		}
	}()

	m.mu.Lock()
	defer m.mu.Unlock()

	m.pods[p.key] = p
	return p, nil
}

func (m *machine) stopProcess(p *process) {
	p.cancel()
	<-p.ended
	if p.ns != nil {
		p.ns.Close()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.pods, p.key)
}

func (m *machine) findProcess(key string) *process {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.pods[key]
}

func (m *machine) listProcesses() []*process {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Values(m.pods))
}

// DialContext connects from the pod as any program would, without the help of its node. Only where the pod has no real
// address, its node has to connect for it.
func (p *process) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if p.ns != nil {
		return p.ns.DialContext(ctx, network, address)
	}
	if p.viaNode != nil {
		return p.viaNode.DialContext(ctx, network, address)
	}

	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: p.addr.AsSlice()}}
	if strings.HasPrefix(network, "udp") {
		dialer.LocalAddr = &net.UDPAddr{IP: p.addr.AsSlice()}
	}
	return dialer.DialContext(ctx, network, address)
}

// briefTimeout is how long a client waits for a pod that may be dead. It allows for one retransmission, which comes
// after a second.
const briefTimeout = 2 * time.Second

// fetchName connects from the pod and returns the name of the pod that answered.
func (p *process) fetchName(ctx context.Context, to netip.AddrPort, timeout time.Duration) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	c, err := p.DialContext(ctx, "tcp", to.String())
	if err != nil {
		return "", err
	}
	defer c.Close()

	if deadline, ok := ctx.Deadline(); ok {
		if err := c.SetDeadline(deadline); err != nil {
			return "", err
		}
	}

	name, err := bufio.NewReader(c).ReadString('\n')
	if err != nil {
		return "", fmt.Errorf("no answer: %w", err)
	}

	return name[:len(name)-1], nil
}
