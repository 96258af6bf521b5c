package dns

import (
	"cmp"
	"encoding/binary"
	"net/netip"

	"github.com/tidwall/btree"
)

// reverseIndex maps addresses to the IDs of the services that own them, for PTR queries. An address may have several
// owners. It is an ordered set with 8 bytes per IPv4 address.
type reverseIndex struct {
	trees any // *ownerTrees, which each importer of this package would compile again if it could reach the type
}

type ownerTrees struct {
	v4 *btree.BTreeG[uint64] // address and owner
	v6 *btree.BTreeG[ownedAddr6]
}

type ownedAddr6 struct {
	high, low uint64
	owner     uint32
}

func newReverseIndex() reverseIndex {
	return reverseIndex{&ownerTrees{
		v4: btree.NewBTreeGOptions(func(a, b uint64) bool { return a < b }, btree.Options{NoLocks: true}),
		v6: btree.NewBTreeGOptions(func(a, b ownedAddr6) bool {
			return cmp.Or(cmp.Compare(a.high, b.high), cmp.Compare(a.low, b.low), cmp.Compare(a.owner, b.owner)) < 0
		}, btree.Options{NoLocks: true}),
	}}
}

func treesOf(o reverseIndex) *ownerTrees { return o.trees.(*ownerTrees) }

func ownerKey4(a netip.Addr, owner uint32) uint64 {
	b := a.As4()
	return uint64(binary.BigEndian.Uint32(b[:]))<<32 | uint64(owner)
}

func ownerKey6(a netip.Addr, owner uint32) ownedAddr6 {
	b := a.As16()
	return ownedAddr6{binary.BigEndian.Uint64(b[:8]), binary.BigEndian.Uint64(b[8:]), owner}
}

func (o reverseIndex) addOwner(a netip.Addr, owner uint32) {
	if a.Is4() {
		treesOf(o).v4.Set(ownerKey4(a, owner))
	} else {
		treesOf(o).v6.Set(ownerKey6(a, owner))
	}
}

func (o reverseIndex) removeOwner(a netip.Addr, owner uint32) {
	if a.Is4() {
		treesOf(o).v4.Delete(ownerKey4(a, owner))
	} else {
		treesOf(o).v6.Delete(ownerKey6(a, owner))
	}
}

// eachOwner calls f with each owner of an address.
func (o reverseIndex) eachOwner(a netip.Addr, f func(owner uint32)) {
	if a.Is4() {
		first := ownerKey4(a, 0)
		treesOf(o).v4.Ascend(first, func(k uint64) bool {
			if k>>32 != first>>32 {
				return false
			}
			f(uint32(k))
			return true
		})
		return
	}

	first := ownerKey6(a, 0)
	treesOf(o).v6.Ascend(first, func(k ownedAddr6) bool {
		if k.high != first.high || k.low != first.low {
			return false
		}
		f(k.owner)
		return true
	})
}

// anyInPrefix reports whether some address in p has an owner.
func (o reverseIndex) anyInPrefix(p netip.Prefix) (found bool) {
	if p.Addr().Is4() {
		treesOf(o).v4.Ascend(ownerKey4(p.Addr(), 0), func(k uint64) bool {
			found = p.Contains(netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint64(nil, k))))
			return false
		})
		return found
	}

	treesOf(o).v6.Ascend(ownerKey6(p.Addr(), 0), func(k ownedAddr6) bool {
		b := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, k.high), k.low)
		found = p.Contains(netip.AddrFrom16([16]byte(b)))
		return false
	})

	return found
}

// Len returns the number of pairs of address and owner.
func (o reverseIndex) Len() int { return treesOf(o).v4.Len() + treesOf(o).v6.Len() }

// updateReverseIndex makes id the owner of the addresses of r instead of those of old.
func (z *Zone) updateReverseIndex(old, r *serviceRecord, id uint32) {
	if len(z.prefixes) == 0 {
		return
	}

	for section := dataVIPs4; section <= dataEndpoints6; section++ {
		size, others := 4, r.endpointAddrs()
		if section == dataVIPs6 || section == dataEndpoints6 {
			size = 16
		}
		if section >= dataEndpoints4 {
			others = r.vipAddrs()
		}

		removed, added := trimCommonAddrs(old.dataSection(section), r.dataSection(section), size)
		z.eachReverseAddr(removed, size, func(a netip.Addr) {
			if others.indexOf(a) < 0 {
				z.owners.removeOwner(a, id)
			}
		})

		z.eachReverseAddr(added, size, func(a netip.Addr) { z.owners.addOwner(a, id) })
	}
}

// trimCommonAddrs removes the common prefix and suffix of two packed address lists.
func trimCommonAddrs(a, b string, size int) (string, string) {
	for len(a) > 0 && len(b) > 0 && a[:size] == b[:size] {
		a, b = a[size:], b[size:]
	}
	for len(a) > 0 && len(b) > 0 && a[len(a)-size:] == b[len(b)-size:] {
		a, b = a[:len(a)-size], b[:len(b)-size]
	}
	return a, b
}

// eachReverseAddr calls f with the addresses that are in a reverse prefix.
func (z *Zone) eachReverseAddr(addrs string, size int, f func(netip.Addr)) {
	for i := 0; i < len(addrs); i += size {
		a, _ := netip.AddrFromSlice([]byte(addrs[i : i+size]))
		for _, prefix := range z.prefixes {
			if prefix.Contains(a) {
				f(a)
				break
			}
		}
	}
}
