package podnet

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Addresses hands out the node's addresses to its pods or, if they share the node's address, its ports. A slot is the
// last bits of an address, the same in both families, or a port. Slots are used in turn, and a used one is given again
// only when all nodes know that it was freed: until then one of them would take the new pod for the old one.
type Addresses struct {
	// IsFixed reports whether a pod has asked for a host port by its number. Set it before the first use.
	IsFixed func(port uint16) bool

	hostPorts   *Addresses // its slots are the chosen host ports; nil unless the mode is Namespaces
	cfg         *Config
	prefixes    []netip.Prefix
	first, last int

	mu      sync.Mutex
	next    int
	owners  map[int]string
	freedAt map[int]uint64
}

// errNoAddress means that every slot has a pod.
var errNoAddress = errors.New("cluster: the node has no free address or port")

// errSingleLoopback keeps a pod from starting that could never listen.
var errSingleLoopback = errors.New("cluster: the network mode Loopback needs all of 127.0.0.0/8, " +
	"which this machine does not have; use the mode SharedAddress")

// AddressesPerNode returns how many pods can have an address of their own on one node, or 0 if they share the node's.
// It leaves out the first address of a prefix, the second, which is the node's, and the last.
func AddressesPerNode(p state.PodNetwork) int { return max(1<<p.NodeBits-3, 0) }

func newAddresses(cfg *Config, prefixes []netip.Prefix) *Addresses {
	first, last := 2, AddressesPerNode(cfg.PodNetwork)+1
	if cfg.Mode == state.SharedAddress {
		first, last = int(cfg.Ports[0]), int(cfg.Ports[1])
	}

	a := newSlots(cfg, first, last)
	a.prefixes = prefixes
	if cfg.Mode == state.Namespaces {
		a.hostPorts = newHostPorts(cfg)
	}

	return a
}

func newSlots(cfg *Config, first, last int) *Addresses {
	a := &Addresses{cfg: cfg, first: first, last: last, owners: map[int]string{}, freedAt: map[int]uint64{}}

	// So that a restart does not begin with the slots that were just freed.
	a.next = a.first + rand.IntN(a.last-a.first+1)
	return a
}

func lastBits(addr netip.Addr) int {
	b := addr.As16()
	return int(binary.BigEndian.Uint16(b[14:]))
}

func addrOfSlot(prefix netip.Prefix, slot int) netip.Addr {
	b := prefix.Addr().As16()
	binary.BigEndian.PutUint16(b[14:], uint16(lastBits(prefix.Addr())+slot))
	return netip.AddrFrom16(b).Unmap()
}

func (a *Addresses) slotsOf(s workload.PodStatus) (slots []int) {
	for _, port := range s.Ports {
		slots = append(slots, int(port))
	}
	for _, prefix := range a.prefixes {
		if i := slices.IndexFunc(s.Addrs, prefix.Contains); i >= 0 {
			slots = append(slots, lastBits(s.Addrs[i])-lastBits(prefix.Addr()))
		}
	}
	return slots
}

// Reserve marks what a pod had before the node process was restarted.
func (a *Addresses) Reserve(key string, s workload.PodStatus) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, slot := range a.slotsOf(s) {
		a.owners[slot] = key
	}
}

// Owns is false for a finished pod whose address has gone to another.
func (a *Addresses) Owns(key string, s workload.PodStatus) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return !slices.ContainsFunc(a.slotsOf(s), func(slot int) bool { return a.owners[slot] != key })
}

// Free frees those of a pod, which the store has known to be gone since rev.
func (a *Addresses) Free(key string, s workload.PodStatus, rev uint64) {
	a.freeHostPorts(key, s.HostAddrs, rev)

	a.mu.Lock()
	defer a.mu.Unlock()
	for _, slot := range a.slotsOf(s) {
		if a.owners[slot] == key {
			delete(a.owners, slot)
			a.freedAt[slot] = rev
		}
	}
}

// Assign returns the Addrs and Ports for a new pod. One with HostNetwork gets the machine's, except in the loopback
// network, all of which is the machine's.
func (a *Addresses) Assign(ctx context.Context, p *workload.Pod) (s workload.PodStatus, err error) {
	if a.cfg.Mode == state.Namespaces && p.HostNetwork {
		return workload.PodStatus{Addrs: a.cfg.MachineAddrs()}, nil
	}

	if a.cfg.Mode != state.SharedAddress {
		slot, err := a.takeSlot(ctx, p.Key(), nil)
		for _, prefix := range a.prefixes {
			s.Addrs = append(s.Addrs, addrOfSlot(prefix, slot))
		}

		if err == nil && len(p.Ports) > 0 && isSystem(a.cfg.Network) && slices.ContainsFunc(s.Addrs, loopback.Lacks) {
			a.Free(p.Key(), s, 0)
			return workload.PodStatus{}, errSingleLoopback
		}

		return s, err
	}

	// The question takes a look at all pods of the node, which is too much for each start.
	avoid := func(port uint16) bool { return len(p.HostPorts) > 0 && a.isSpokenFor(port) }

	s.Addrs = a.cfg.MachineAddrs()
	for _, port := range p.Ports {
		number := port.Port
		if !p.HostNetwork && !slices.ContainsFunc(p.HostPorts, func(h scheduler.HostPort) bool {
			return h.Port == port.Port
		}) {
			number, err = a.takePort(ctx, p.Key(), s.Addrs[0], port.Protocol, avoid)
			if err != nil {
				a.Free(p.Key(), s, 0)
				return s, err
			}
		}

		s.Ports = append(s.Ports, number)
	}

	return s, nil
}

// takePort skips the ports that other programs have, and those to avoid.
func (a *Addresses) takePort(
	ctx context.Context, key string, addr netip.Addr, protocol clusterparts.Protocol, avoid func(uint16) bool,
) (uint16, error) {
	var busy error
	tried := map[int]bool{} // or these would come up again, and keep takeSlot from waiting for a port that was freed
	for {
		slot, err := a.takeSlot(ctx, key, tried)
		if errors.Is(err, errNoAddress) && busy != nil {
			return 0, fmt.Errorf("%w: %w", err, busy)
		}
		if err != nil {
			return 0, err
		}

		if avoid(uint16(slot)) {
			busy = fmt.Errorf("port %d is a fixed host port, or the node's own", slot)
		} else {
			busy = tryListening(ctx, a.cfg.Network, netip.AddrPortFrom(addr, uint16(slot)), protocol)
		}

		if busy == nil {
			return uint16(slot), nil
		}

		tried[slot] = true
		a.Free(key, workload.PodStatus{Ports: []uint16{uint16(slot)}}, 0)
	}
}

func tryListening(
	ctx context.Context, network clusterparts.Network, at netip.AddrPort, protocol clusterparts.Protocol,
) error {
	if protocol == clusterparts.UDP {
		c, err := network.ListenPacket(ctx, "udp", at.String())
		if err != nil {
			return err
		}
		return c.Close()
	}

	l, err := network.Listen(ctx, "tcp", at.String())
	if err != nil {
		return err
	}

	return l.Close()
}

// takeSlot waits if all free slots may still be taken for their former pods.
func (a *Addresses) takeSlot(ctx context.Context, key string, except map[int]bool) (int, error) {
	for {
		slot, usableAt := a.takeUsableSlot(key, a.cfg.Barrier.Everywhere(), except)
		if slot > 0 {
			return slot, nil
		}
		if usableAt == 0 {
			return 0, errNoAddress
		}

		if err := a.cfg.Barrier.WaitEverywhere(ctx, usableAt); err != nil {
			return 0, err
		}
	}
}

// takeUsableSlot returns a slot, or else 0 and the revision from which there is one, if any.
func (a *Addresses) takeUsableSlot(key string, known uint64, except map[int]bool) (slot int, usableAt uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()

	for range a.last - a.first + 1 {
		slot, a.next = a.next, a.next+1
		if a.next > a.last {
			a.next = a.first
		}

		switch freed := a.freedAt[slot]; {
		case a.owners[slot] != "" || except[slot]:
		case freed <= known:
			a.owners[slot] = key
			delete(a.freedAt, slot)
			return slot, 0
		case usableAt == 0 || freed < usableAt:
			usableAt = freed
		}
	}

	return 0, usableAt
}
