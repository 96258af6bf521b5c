package nft

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Plan is the complete content of one table of family inet, which sees both IPv4 and IPv6. A plan is not modified once
// it is built, so plans may share slices and expressions.
type Plan struct {
	Table  string
	Chains []Chain
	Sets   []Set

	Dormant bool // only in a plan read from the kernel: another program has deactivated the table
}

// ChainType says what a base chain may do.
type ChainType string

// The types of base chains. A chain without one is regular: it is only jumped to.
const (
	Regular ChainType = ""
	Filter  ChainType = "filter"
	Nat     ChainType = "nat"
	Route   ChainType = "route"
)

// Hook is a netfilter hook.
type Hook uint8

// The hooks.
const (
	Prerouting Hook = iota
	Input
	Forward
	Output
	Postrouting
)

// String returns nft's name for the hook.
func (h Hook) String() string {
	if int(h) < 5 {
		return [...]string{"prerouting", "input", "forward", "output", "postrouting"}[h]
	}
	return fmt.Sprintf("hook%d", uint8(h))
}

// Chain is a list of rules. Type, Hook, Priority and DropByDefault are those of a base chain; a regular chain
// leaves them zero.
type Chain struct {
	Name          string // letters, digits, '-' and '_'
	Type          ChainType
	Hook          Hook
	Priority      int32
	DropByDefault bool
	Rules         []Rule
}

func (c *Chain) isBase() bool { return c.Type != Regular }

func (c *Chain) sameDefinition(d *Chain) bool {
	return c.Name == d.Name && c.Type == d.Type && c.Hook == d.Hook && c.Priority == d.Priority &&
		c.DropByDefault == d.DropByDefault
}

// Rule is a list of expressions. ID names it in its chain and in the comment that nft prints; it is at most 200
// bytes, without spaces.
type Rule struct {
	ID    string
	Exprs []Expr

	// Set only in rules read from the kernel.
	Handle         uint64
	Packets, Bytes uint64 // of its Counter
	storedDigest   string // from the comment
}

// exprDigest identifies the rule's expressions in its comment. It uses names without a suffix, so it is the same in
// both generations.
func (r *Rule) exprDigest() string {
	if r.storedDigest != "" || r.Exprs == nil {
		return r.storedDigest
	}
	b := make([]byte, 0, 2048)
	for _, e := range r.Exprs {
		b = append(b, digestInput(e)...)
	}
	h := sha256.Sum256(b)
	return hex.EncodeToString(h[:6])
}

// Set is a set, or a map where Data is not nil. A key or datum of several fields is a concatenation.
type Set struct {
	Name string // letters, digits, '-' and '_'
	Key  []Type
	Data []Type // nil: a set; {TypeVerdict}: a verdict map

	Interval bool // elements are ranges from Key to End, both included; of one field, or of several
	Timeouts bool // elements may have a timeout
	Timeout  time.Duration
	Counter  bool   // each element counts the lookups that found it
	Limits   bool   // each element matches at most Data (a U32) times per second; not with Counter, and not in a map
	Size     uint32 // maximum number of elements, or 0; with a size the kernel uses a fixed, denser hash table
	// Presized sets get a Size from the number of their elements when they are created. Their hash table is not resized
	// during a load, and is faster to look up. Apply loads a new generation when one is full. Diff accepts any Size.
	Presized bool
	// Dynamic sets are written by rules (UpdateMap), or by deltas that may repeat an element. Diff ignores their
	// elements, and they survive a change of generation. They must have a Size.
	Dynamic    bool
	IsEpochMap bool // made by EpochMap
	// AddFirst makes Apply add new elements in a transaction before the rest of a change, and delete old ones in a
	// transaction after it. It is for sets whose elements have no effect unless other sets refer to them. Interval sets
	// need it, because the kernel makes their changes visible slightly earlier or later than all others.
	AddFirst bool

	Elements []Element // sorted by Key, no key twice; SortElements
}

func (s *Set) sameDefinition(t *Set) bool {
	return s.Name == t.Name && slices.Equal(s.Key, t.Key) && slices.Equal(s.Data, t.Data) && s.Interval == t.Interval &&
		s.Timeouts == t.Timeouts && s.Timeout == t.Timeout && s.Counter == t.Counter && s.Limits == t.Limits &&
		s.Dynamic == t.Dynamic &&
		(s.Size == t.Size || s.Presized || t.Presized)
}

// kernelSize returns the Size with which s is created. A Presized set has room for at least half as many elements
// again.
func (s *Set) kernelSize() uint32 {
	if !s.Presized || s.Size != 0 {
		return s.Size
	}
	size := 3 << 10 // the kernel rounds 4/3 of the size up to a power of two
	for size < len(s.Elements)*3/2 {
		size *= 2
	}
	return uint32(size)
}

func (s *Set) isVerdictMap() bool { return len(s.Data) == 1 && s.Data[0] == TypeVerdict }

// Element is an element of a set or map. Key, End and Data are built with Bytes. They are strings because strings are
// immutable and compare in the kernel's order.
type Element struct {
	Key     string
	End     string        // in an Interval set, the last key of the range; empty if it equals Key
	Data    string        // in a map, or a set with Limits
	Verdict *Verdict      // in a verdict map
	Timeout time.Duration // in a set with Timeouts; 0: the set's default

	Packets, Bytes uint64 // the counter: its initial value, or the value that was read

	Expires time.Duration // remaining lifetime of an element read from the kernel; 0: unlimited
}

// elementLimit returns the rate limit for the Data of an element in a set with Limits.
func elementLimit(data string) Expr {
	var b [4]byte // an element added by another program may have no data
	copy(b[:], data)
	return RateLimit(binary.NativeEndian.Uint32(b[:]))
}

// SortElements sorts elements by key. Elements are large, so it sorts their indexes along with the first 8 bytes of
// each key, which nearly always decide, and then moves each element once.
func SortElements(es []Element) {
	type place struct {
		head uint64
		at   int
	}

	places := make([]place, len(es))
	for i := range es {
		var head [8]byte
		copy(head[:], es[i].Key)
		places[i] = place{binary.BigEndian.Uint64(head[:]), i}
	}

	slices.SortFunc(places, func(a, b place) int {
		if a.head != b.head {
			return cmp.Compare(a.head, b.head)
		}
		return compareElements(es[a.at], es[b.at])
	})

	for i := range places { // apply the permutation cycle by cycle
		first, to := es[i], i
		for from := places[i].at; from != i; from = places[to].at {
			es[to] = es[from]
			places[to].at = to
			to = from
		}
		es[to] = first
		places[to].at = to
	}
}

func compareElements(a, b Element) int {
	if c := strings.Compare(a.Key, b.Key); c != 0 {
		return c
	}
	return strings.Compare(a.lastKey(), b.lastKey())
}

func (e *Element) lastKey() string {
	if e.End == "" {
		return e.Key
	}
	return e.End
}

// sameValue reports whether two elements with the same key are equal, apart from counters and expiry.
func (e *Element) sameValue(f *Element) bool {
	return e.Data == f.Data && sameVerdict(e.Verdict, f.Verdict) && e.Timeout == f.Timeout
}

func sameVerdict(a, b *Verdict) bool { return a == b || a != nil && b != nil && *a == *b }

// Chain finds a chain by name, nil if there is none.
func (p *Plan) Chain(name string) *Chain {
	if p == nil {
		return nil
	}
	if i := slices.IndexFunc(p.Chains, func(c Chain) bool { return c.Name == name }); i >= 0 {
		return &p.Chains[i]
	}
	return nil
}

// Set finds a set by name, nil if there is none.
func (p *Plan) Set(name string) *Set {
	if p == nil {
		return nil
	}
	if i := slices.IndexFunc(p.Sets, func(s Set) bool { return s.Name == name }); i >= 0 {
		return &p.Sets[i]
	}
	return nil
}
