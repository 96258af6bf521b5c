package workload

import (
	"net/netip"
	"sync"
	"time"
	"weak"
)

// packedPod is what a cache keeps of a set's pod: a tenth of the size of a Pod. It is safe for concurrent use.
type packedPod struct {
	template *Pod // with the namespace, and the part of the origin that the pods have in common

	name, node          string
	number              int
	placement           uint64
	created, readySince time.Time
	addrs               []netip.Addr
	ready               bool
	phase               uint8 // in usualPhases

	mu      sync.Mutex
	whole   weak.Pointer[Pod] // so that all readers of the moment share one
	unusual *unusualFields    // nil for most pods
}

var usualPhases = [...]Phase{Pending, Starting, Running}

type unusualFields struct {
	index  int
	node   string
	status PodStatus
}

func (k *packedPod) unpack() *Pod {
	k.mu.Lock()
	defer k.mu.Unlock()
	p := k.whole.Value()
	if p != nil {
		return p
	}
	p = new(*k.template)
	if p.Name, p.Origin.Number = k.name, k.number; k.unusual != nil {
		p.Origin.Index, p.Origin.Node, p.Status = k.unusual.index, k.unusual.node, k.unusual.status
	} else {
		s := &p.Status
		s.Created, s.Node, s.Placement, s.Phase = k.created, k.node, k.placement, usualPhases[k.phase]
		s.Addrs, s.Ready, s.ReadySince = k.addrs, k.ready, k.readySince
	}
	k.whole = weak.Make(p)
	return p
}
