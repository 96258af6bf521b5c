package rules

import (
	"time"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// The names of the sets. Sets of addresses exist once per family, with the suffix 4 or 6. See also ClassSet.
const (
	SetIdentity = "identity" // address of a pod, node or domain name -> EgressRestricted or 0, identity
	SetBlock    = "block"    // address range -> identity, by the IP blocks that contain it
	SetSelf     = "self"     // the address of a local pod, twice
	SetPods     = "pods"     // PodPrefixes
	SetNode     = "node"     // the node's addresses, inside a pod or while SetClosing has elements
	SetOwners   = "owners"   // address -> its last guarded pod, for the next process; no rule reads it
	SetPast     = "past"     // address, a fact about its past (two numbers); likewise
	SetGroups   = "groups"   // identity, index -> GroupsPerElement of its groups; likewise
	SetFormer   = "former"   // the addresses that SetPast has a pod or name for; see unansweredFlowRule
	SetHeld     = "held"     // the conntrack IDs of the TCP flows that were cut within HoldTime
	SetPairs    = "pairs"    // identity, class -> 0, set of allowed ports
	// The same for Admin and Baseline -> set of ports passed to the next tier, set of allowed ports.
	SetTiers       = "tiers"
	SetTierMatches = "spoken" // the keys of SetTiers, except where AnyIdentity is passed to the next tier
	SetPorts       = "ports"  // set of ports, protocol, port
	SetRanges      = "ranges" // the same with port ranges
	SetEpoch       = "turns"  // see attemptRules

	// SetDenied holds the classes. Its element counters count denied packets.
	SetDenied = "denied"
	// SetClosing holds the classes of the Admin tier whose pods reach no local address outside SetNode.
	SetClosing = "closing"
)

// The reserved identity, and the reserved sets of ports.
const (
	AnyIdentity = 0
	EveryPort   = 1
	NoPort      = 2
)

// directionName is the name of a direction in chains and sets.
func directionName(d Direction) string { return [...]string{"ingress", "egress"}[d] }

// EgressRestricted is the first number in SetIdentity for a local pod that has egress policies. It is 0 for all others.
const EgressRestricted = 1

// ClassSet names the map of the pods that a tier has policies for: address -> class in the previous tier, class.
func ClassSet(d Direction, t Tier) string {
	return directionName(d) + [...]string{"-admin", "", "-baseline"}[t]
}

// OwnerSet returns SetOwners of a family, without elements.
func OwnerSet(f *nft.IPFamily) nft.Set {
	return nft.Set{Name: SetOwners + f.Suffix, Key: []nft.Type{f.AddrType}, Data: []nft.Type{nft.TypeMark}}
}

// PastSet returns SetPast of a family, without elements.
func PastSet(f *nft.IPFamily) nft.Set {
	return nft.Set{Name: SetPast + f.Suffix, Key: []nft.Type{f.AddrType, nft.TypeMark, nft.TypeMark}}
}

// FormerSet returns SetFormer of a family, without elements.
func FormerSet(f *nft.IPFamily) nft.Set {
	return nft.Set{Name: SetFormer + f.Suffix, Key: []nft.Type{f.AddrType}}
}

// GroupsPerElement is how many numbers a value of SetGroups holds. Its fields are declared as IPv6 addresses, because a
// value has few fields and no type is longer.
const GroupsPerElement = 12

// HoldTime is how long the packets of a TCP flow that was cut are dropped, before they are answered with a reset. A
// flow that is allowed again by then goes on.
const HoldTime = 5 * time.Second

// HeldSet returns SetHeld. Its elements expire in the kernel, so the resets begin also while no Enforcer runs.
func HeldSet() nft.Set {
	return nft.Set{
		Name:     SetHeld,
		Key:      []nft.Type{nft.TypeMark},
		Dynamic:  true,
		Timeouts: true,
		Timeout:  HoldTime,
		Size:     1 << 24,
	}
}

// Sets returns the table's sets, without the elements that depend on policies.
func Sets() []nft.Set {
	sets := LinkSets()
	mark := []nft.Type{nft.TypeMark}

	key, data := []nft.Type{nft.TypeMark, nft.TypeMark}, []nft.Type{nft.TypeMark, nft.TypeMark, nft.TypeMark}
	for _, f := range nft.IPFamilies {
		addr := []nft.Type{f.AddrType}
		sets = append(sets,
			nft.Set{Name: SetIdentity + f.Suffix, Key: addr, Data: data, Presized: true},
			nft.Set{Name: SetBlock + f.Suffix, Key: addr, Data: data, Interval: true},
			nft.Set{Name: SetSelf + f.Suffix, Key: []nft.Type{f.AddrType, f.AddrType}},
			nft.Set{Name: SetPods + f.Suffix, Key: addr, Interval: true},
			nft.Set{Name: SetNode + f.Suffix, Key: addr},
			OwnerSet(f), PastSet(f), FormerSet(f))

		for d := range Directions {
			for t := range Tiers {
				sets = append(sets, nft.Set{
					Name:     ClassSet(d, t) + f.Suffix,
					Key:      addr,
					Data:     data,
					Presized: t == Standard,
				})
			}
		}
	}

	return append(append(sets, limitSets()...),
		nft.Set{Name: SetPairs, Key: key, Data: data, Presized: true},
		nft.Set{Name: SetTiers, Key: key, Data: data},
		nft.Set{Name: SetTierMatches, Key: key},
		nft.Set{Name: SetPorts, Key: []nft.Type{nft.TypeMark, nft.TypeProto, nft.TypePort}, Presized: true},
		nft.Set{
			Name:     SetRanges,
			Key:      []nft.Type{nft.TypeMark, nft.TypeProto, nft.TypePort},
			Interval: true,
			AddFirst: true,
		},
		nft.Set{Name: SetDenied, Key: mark, Counter: true},
		nft.Set{Name: SetClosing, Key: mark},
		nft.Set{Name: SetGroups, Key: key, Data: []nft.Type{nft.TypeIPv6, nft.TypeIPv6, nft.TypeIPv6}},
		HeldSet(),
		nft.EpochMap(SetEpoch))
}
