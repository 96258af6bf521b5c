package engine

import (
	"encoding/binary"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// KeyBuilder encodes a sequence of fields into an unambiguous map key. Its loops are not inlined into the long lists of
// calls.
type KeyBuilder []byte

// AddStrings appends length-prefixed strings.
//
//go:noinline
func (b *KeyBuilder) AddStrings(fields ...string) {
	for _, f := range fields {
		*b = append(binary.AppendUvarint(*b, uint64(len(f))), f...)
	}
}

// AddInts appends integers.
//
//go:noinline
func (b *KeyBuilder) AddInts(n ...int64) {
	for _, n := range n {
		*b = binary.AppendVarint(*b, n)
	}
}

// AddLabels appends a map in key order.
func (b *KeyBuilder) AddLabels(m map[string]string) {
	b.AddInts(int64(len(m)))
	keys := make([]string, 0, 8) // on the stack
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	for _, k := range keys {
		b.AddStrings(k, m[k])
	}
}

// AddRequirements appends the requirements of a selector.
func (b *KeyBuilder) AddRequirements(l []clusterparts.Requirement) {
	b.AddInts(int64(len(l)))
	for _, r := range l {
		b.AddStrings(r.Key, string(r.Operator))
		b.AddInts(int64(len(r.Values)))
		b.AddStrings(r.Values...)
	}
}

// addNodeDemand appends a spec's static filters, requests and host ports.
func (b *KeyBuilder) addNodeDemand(sp *Spec) {
	b.AddStrings(sp.StaticKey)
	b.AddInts(int64(len(sp.Requests)), int64(len(sp.Ports)))
	for _, d := range sp.Requests {
		b.AddInts(int64(d.Resource), d.Amount)
	}
	for _, h := range sp.Ports {
		b.AddStrings(h.String())
	}
}

// BoolToInt returns 1 for true and 0 for false.
func BoolToInt(b bool) int64 {
	if b {
		return 1
	}
	return 0
}
