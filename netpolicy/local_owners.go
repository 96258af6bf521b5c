package netpolicy

import (
	"hash/fnv"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// addressOwners notices when a guarded address passes to another pod. The rules accept established flows unseen, so
// those of the former pod must be deleted then. The table holds a copy, from which the next process continues.
type addressOwners struct {
	last      map[netip.Addr]string // the encoded ownerID
	inKernel  map[netip.Addr]string // the previous values where last has changed; "" if there was none
	inherited map[netip.Addr]bool   // addresses whose flows are yet to be deleted
	pruneAt   int                   // the number of addresses without a pod at which prune is due
}

const minOwnersToPrune = 1024

// released is the owner of an address whose pod is gone. A pod that comes back under its name is a new one.
var released = nft.U32(0)

func ownerID(key string) string {
	h := fnv.New32a()
	_, _ = h.Write([]byte(key))
	return nft.U32(h.Sum32() | 1)
}

func newAddressOwners() *addressOwners {
	return &addressOwners{
		last:      map[netip.Addr]string{},
		inKernel:  map[netip.Addr]string{},
		inherited: map[netip.Addr]bool{},
		pruneAt:   minOwnersToPrune,
	}
}

// setPod records the owner of an address, or nil. A pod at an address without a history may have been running before
// the policies had it, and keeps its flows, unless Add says that it is about to start.
func (o *addressOwners) setPod(a netip.Addr, p *podInfo) {
	if p == nil {
		o.setOwner(a, released)
		return
	}

	id := ownerID(p.key)
	if last, known := o.last[a]; last != id && (known || p.pinOrder > 0) {
		o.inherited[a] = true
	}
	o.setOwner(a, id)
}

// setOwner forgets the address if id is empty.
func (o *addressOwners) setOwner(a netip.Addr, id string) {
	if _, changed := o.inKernel[a]; !changed {
		o.inKernel[a] = o.last[a]
	}

	if id == "" {
		delete(o.last, a)
	} else {
		o.last[a] = id
	}
}

// prune forgets the addresses that have neither a pod nor a flow.
func (o *addressOwners) prune(hasFlow map[netip.Addr]bool, hasPod func(netip.Addr) bool) {
	kept := 0
	for a := range o.last {
		switch {
		case hasPod(a):
		case hasFlow[a]:
			kept++
		default:
			o.setOwner(a, "")
		}
	}

	o.pruneAt = max(minOwnersToPrune, 2*kept)
}

// drainChanges returns the changes of the table since the last call.
func (o *addressOwners) drainChanges() (changes []nft.ElementDelta) {
	var byFamily [len(nft.IPFamilies)]nft.ElementDelta
	for a, was := range o.inKernel {
		d, is := &byFamily[nft.FamilyOf(a).Index], o.last[a]
		if was != is && was != "" {
			d.Del = append(d.Del, nft.Element{Key: encodeAddrKey(a), Data: was})
		}
		if was != is && is != "" {
			d.Add = append(d.Add, nft.Element{Key: encodeAddrKey(a), Data: is})
		}
	}

	if len(o.inKernel) > 0 {
		o.inKernel = map[netip.Addr]string{} // a cleared map would keep the size of the first load
	}

	for i, d := range byFamily {
		if len(d.Del)+len(d.Add) > 0 {
			d.Set = new(rules.OwnerSet(nft.IPFamilies[i]))
			changes = append(changes, d)
		}
	}

	return changes
}

func (o *addressOwners) fillSets(plan *nft.Plan) {
	for _, f := range nft.IPFamilies {
		set := plan.Set(rules.SetOwners + f.Suffix)
		for a, id := range o.last {
			if nft.FamilyOf(a) == f {
				set.Elements = append(set.Elements, nft.Element{Key: encodeAddrKey(a), Data: id})
			}
		}
	}
}
