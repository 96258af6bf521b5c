package rules

import (
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// Sets holds the sets of Table by family and index, for building deltas.
var Sets = map[*Family][]nft.Set{
	V4:         V4.setDefinitions(),
	V6:         V6.setDefinitions(),
	V4External: V4External.setDefinitions(),
	V6External: V6External.setDefinitions(),
}

// Indexes into the slices of Sets.
const (
	SetPorts = iota
	SetServices
	SetSlots
	SetRefused
	SetEndpointIDs
	SetEndpointsByID
	SetVIPs
	SetVIPRanges
	SetHairpin
	SetPublished
	SetInside
	SetSourceRestricted
	SetSourceRanges
	SetAffinityTimeouts
	SetForeign
	SetMayBeRemote

	SetExternal = SetVIPs // only in an external variant
)

func (f *Family) setDefinitions() []nft.Set {
	frontend, endpoint := []nft.Type{f.AddrType, nft.TypeProto, nft.TypePort}, []nft.Type{f.AddrType, nft.TypePort}
	sets := []nft.Set{
		{Name: "ports" + f.Suffix, Key: frontend, Counter: true},
		{Name: "services" + f.Suffix, Key: frontend, Data: []nft.Type{nft.TypeMark, nft.TypePort, f.AddrType, f.AddrType, f.AddrType}},
		{Name: "slots" + f.Suffix, Key: append(slices.Clip(frontend), nft.TypeMark), Data: endpoint},
		{Name: "refused" + f.Suffix, Key: frontend},
		{Name: "members" + f.Suffix, Key: nft.Concat(frontend, endpoint), Data: endpointIDType},
		{Name: "seats" + f.Suffix, Key: endpointIDType, Data: endpoint},
	}
	if f.Base != nil {
		return append(sets, nft.Set{Name: "known" + f.Suffix, Key: frontend})
	}

	return append(sets, []nft.Set{
		{Name: "vips" + f.Suffix, Key: []nft.Type{f.AddrType}},
		{Name: "virtual" + f.Suffix, Key: []nft.Type{f.AddrType}, Interval: true},
		{Name: "hairpin" + f.Suffix, Key: []nft.Type{f.AddrType, f.AddrType}},
		{Name: "published" + f.Suffix, Key: frontend},
		{Name: "inside" + f.Suffix, Key: []nft.Type{f.AddrType}, Interval: true},
		{Name: "ranged" + f.Suffix, Key: frontend},
		{Name: "ranges" + f.Suffix, Key: append(slices.Clip(frontend), f.AddrType), Interval: true},
		{Name: "keeps" + f.Suffix, Key: frontend, Data: []nft.Type{nft.TypeMark, nft.TypeMark, nft.TypeMark}},
		{Name: "foreign" + f.Suffix, Key: frontend},
		{Name: mayBeRemote + f.Suffix, Key: append(slices.Clip(frontend), f.AddrType)},
		{
			Name:     "affinity" + f.Suffix,
			Key:      []nft.Type{nft.TypeMark, nft.TypeMark, nft.TypeMark, nft.TypeMark},
			Data:     []nft.Type{nft.TypeIPv6},
			Dynamic:  true,
			Timeouts: true,
			Size:     MaxAffinityEntries,
		},
	}...)
}
