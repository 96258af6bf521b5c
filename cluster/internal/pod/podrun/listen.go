package podrun

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/loopback"
)

// ListenOnPort is behind runner.Running.Listen.
func (r *Run) ListenOnPort(network clusterparts.Network, index int, address string) (net.Listener, error) {
	r.mu.Lock() // held across the call, so that no probe connects between the two steps
	defer r.mu.Unlock()

	l, err := network.Listen(r.ctx, "tcp", address)
	if err != nil {
		return nil, err
	}

	r.listening[index], r.endsWithNode = true, true
	chans.Signal(r.listens)
	own := &listener{Listener: l, run: r, port: index}
	context.AfterFunc(r.ctx, func() { own.Close() })

	r.listeners = append(r.listeners, own)
	if len(r.listeners) == 1 && !chans.IsClosed(r.closing) {
		r.beside.Go(r.cutConnectionsAtKill)
	}

	return own, nil
}

// TranslateAddr is behind runner.Running.Addr, and the variables with addresses.
func (r *Run) TranslateAddr(protocol clusterparts.Protocol, addr netip.AddrPort) netip.AddrPort {
	translated, err := loopback.Translate(r.node.Network, strings.ToLower(string(protocol)), addr)
	if err != nil { // listening on addr through the pod's network reports the error
		return addr
	}
	return translated
}

func (r *Run) cutConnectionsAtKill() {
	select {
	case <-r.kill:
		r.accepted.closeAll()
	case <-r.closing:
	}
}

// Listens receives when a port has been opened, which is a good moment for a probe.
func (r *Run) Listens() <-chan struct{} { return r.listens }

// UnlessListening is behind runner.ProbeTCP.
func (r *Run) UnlessListening(index int, check func() error) error {
	r.mu.Lock() // held across the call, so that the pod cannot begin to listen and take the probe for a client
	defer r.mu.Unlock()
	if r.listening[index] {
		return nil
	}
	return check()
}

type listener struct {
	net.Listener
	run  *Run
	port int
	once sync.Once
	err  error
}

func (l *listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.run.accepted.add(c)
}

func (l *listener) Close() error {
	l.once.Do(func() {
		l.run.mu.Lock()
		delete(l.run.listening, l.port)
		l.run.mu.Unlock()
		l.err = l.Listener.Close()
	})
	return l.err
}
