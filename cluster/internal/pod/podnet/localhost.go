package podnet

import (
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/internal/netns"
)

// localhostRelays keeps a relay for each exposed port of a pod that has a network namespace. Other pods get none, since
// their localhost is the machine's.
type localhostRelays struct {
	log *slog.Logger

	mu         sync.Mutex // held across changes of the kernel, so that no relay outlives its pod
	namespaces map[netip.Addr]*netns.NS
	wanted     map[netip.AddrPort]bool
	gateways   []netip.Addr
	open       map[netip.AddrPort]*localhostRelay
}

func newLocalhostRelays(log *slog.Logger) *localhostRelays {
	return &localhostRelays{
		log:        log,
		namespaces: map[netip.Addr]*netns.NS{},
		open:       map[netip.AddrPort]*localhostRelay{},
	}
}

// RefusesLocalhost asks the kernel whether it lacks what the relays need.
func (n *Network) RefusesLocalhost() bool {
	return n.namespaces != nil && errors.Is(n.namespaces.tryDiversion(), errors.ErrUnsupported)
}

// SetLocalhostPorts names the ports of this node's pods at which the gateways, whose addresses are sorted, also reach a
// server on the pod's localhost. It returns when that is in force. A failure is logged, and the next call tries again.
func (n *Network) SetLocalhostPorts(ports map[netip.AddrPort]bool, gateways []netip.Addr) {
	l := n.localhost
	l.mu.Lock()
	defer l.mu.Unlock()

	l.wanted, l.gateways = ports, gateways
	l.reconcile()
}

// setNamespace takes nil for a pod that has stopped.
func (l *localhostRelays) setNamespace(addrs []netip.Addr, ns *netns.NS) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, addr := range addrs {
		if ns == nil {
			delete(l.namespaces, addr)
		} else {
			l.namespaces[addr] = ns
		}
	}

	l.reconcile()
}

func (l *localhostRelays) close() {
	l.mu.Lock()
	defer l.mu.Unlock()

	clear(l.namespaces)
	l.reconcile()
}

// reconcile needs mu.
func (l *localhostRelays) reconcile() {
	for port, relay := range l.open {
		if !l.wanted[port] || relay.ns != l.namespaces[port.Addr()] {
			relay.close()
			delete(l.open, port)
		}
	}

	for port := range l.wanted {
		if err := l.ensureRelay(port); err != nil {
			l.log.Warn("the gateways do not reach a pod's localhost", "port", port, "error", err)
		}
	}
}

func (l *localhostRelays) ensureRelay(port netip.AddrPort) (err error) {
	ns, relay := l.namespaces[port.Addr()], l.open[port]
	if ns == nil {
		return nil
	}

	if relay == nil {
		relay, err = openLocalhostRelay(ns, port)
		if err != nil {
			return err
		}
		l.open[port] = relay
	}

	if slices.Equal(relay.gateways, l.gateways) {
		return nil
	}
	return relay.divertGateways(l.gateways)
}
