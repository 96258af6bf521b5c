package workload

import (
	"net/netip"
	"sync"
	"time"
	"unique"
	"weak"
)

// packedPod is what a cache keeps of a set's pod: a tenth of the size of a Pod. It is safe for concurrent use.
type packedPod struct {
	template *Pod // with the namespace, and the part of the origin that the pods have in common

	name, node          string
	serial, placement   uint64
	created, readySince int64 // by packTime
	addrs               []netip.Addr
	containers          *packedContainers // nil for a pod with one container and no ImageID
	waited, started     uint32            // in seconds
	number              int32
	ready               bool
	phase               uint8 // in usualPhases

	mu      sync.Mutex
	whole   weak.Pointer[Pod] // so that all readers of the moment share one
	unusual *unusualFields    // nil for most pods
}

type packedContainers struct {
	all     []ContainerStatus
	imageID unique.Handle[string] // the pods of a set have the same
}

var usualPhases = [...]Phase{Pending, Starting, Running}

type unusualFields struct {
	index  int
	node   string
	status PodStatus
}

// podBuffer is the scratch of table.Codec.DecodeBorrowed.
type podBuffer struct {
	template *Pod // that pod is a copy of
	pod      Pod
}

func (k *packedPod) unpack(scratch *any) *Pod {
	if scratch == nil {
		return k.unpackShared()
	}
	if *scratch == nil {
		*scratch = new(podBuffer)
	}

	b := (*scratch).(*podBuffer)
	if b.template != k.template {
		b.template, b.pod = k.template, *k.template
	}

	k.fillOwnFields(&b.pod)
	if k.unusual != nil { // a usual pod would not overwrite all of those
		b.template = nil
	}

	return &b.pod
}

func (k *packedPod) unpackShared() *Pod {
	k.mu.Lock()
	defer k.mu.Unlock()
	p := k.whole.Value()
	if p == nil {
		p = new(*k.template)
		k.fillOwnFields(p)
		k.whole = weak.Make(p)
	}
	return p
}

func (k *packedPod) fillOwnFields(p *Pod) {
	p.Name, p.Origin.Number = k.name, int(k.number)
	if k.unusual != nil {
		p.Origin.Index = k.unusual.index
		p.Origin.Node = k.unusual.node
		p.Status = k.unusual.status
	} else {
		s := &p.Status
		s.Created = unpackTime(k.created)
		s.Node = k.node
		s.Placement = k.placement
		s.Phase = usualPhases[k.phase]
		s.Addrs = k.addrs
		s.Ready = k.ready
		s.ReadySince = unpackTime(k.readySince)
		s.Serial = k.serial
		s.Waited = time.Duration(k.waited) * time.Second
		s.Started = unpackSecond(k.started)
		s.Containers, s.ImageID = nil, ""
		if k.containers != nil {
			s.Containers, s.ImageID = k.containers.all, k.containers.imageID.Value()
		}
	}
}

func packTime(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixNano()
}

func unpackTime(nanos int64) time.Time {
	if nanos == 0 {
		return time.Time{}
	}
	return time.Unix(0, nanos).UTC()
}

func packSecond(t time.Time) uint32 { return uint32(max(t.Unix(), 0)) }

func unpackSecond(second uint32) time.Time {
	if second == 0 {
		return time.Time{}
	}
	return time.Unix(int64(second), 0).UTC()
}

// hasUsualTimes reports whether packing loses nothing of them.
func hasUsualTimes(s *PodStatus) bool {
	packs := func(t time.Time) bool { return t.Location() == time.UTC && t.Equal(unpackTime(packTime(t))) }
	return packs(s.Created) && packs(s.ReadySince) && s.Stopping.IsZero() &&
		s.Waited == time.Duration(uint32(s.Waited/time.Second))*time.Second &&
		s.Started.Location() == time.UTC && s.Started.Equal(unpackSecond(packSecond(s.Started)))
}
