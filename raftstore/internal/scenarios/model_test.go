package scenarios

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// The model has a few keys and leases. Every client request is a transaction, a grant or the end of a lease, so one
// model covers all.

const (
	keys   = 5
	leases = 24 // in one history
)

// cell is the state of a key. Every put in a history has a unique value, which identifies its writer.
type cell struct {
	Val   int    `json:",omitempty"` // 0: absent
	Mod   uint64 `json:",omitempty"` // 0 in the model if no client observed it
	Count uint64 `json:",omitempty"` // puts since the key was created
	Lease int    `json:",omitempty"` // its number in the history
}

// cond compares a key's value or lease; 0 means none.
type cond struct {
	Key   int
	Lease bool `json:",omitempty"`
	Want  int
}

type write struct {
	Key   int
	Val   int `json:",omitempty"` // 0: delete
	Lease int `json:",omitempty"`

	KeepsLease bool `json:",omitempty"` // it is a read-modify-write, or has a condition on its key
}

// The kinds of operations.
const (
	txn    = "txn"
	grant  = "grant"
	end    = "end"    // a lease is revoked
	expire = "expire" // a lease expires, at an unknown time
)

// request is an operation.
type request struct {
	Kind  string
	Node  string  `json:",omitempty"` // the node that was called
	Say   string  `json:",omitempty"` // a readable description of the call
	If    []cond  `json:",omitempty"`
	Read  []int   `json:",omitempty"` // before the writes
	Then  []write `json:",omitempty"`
	Lease int     `json:",omitempty"` // grant, end, expire
}

// answer is the response to a request. Unknown means there was none: the operation may have been applied once, at any
// time after its call, or never.
type answer struct {
	Unknown bool   `json:",omitempty"`
	No      bool   `json:",omitempty"` // a condition did not hold
	NoLease bool   `json:",omitempty"`
	Rev     uint64 `json:",omitempty"` // the store's revision afterwards, if reported
	Seen    []cell `json:",omitempty"` // for each of Read
	Gone    int    `json:",omitempty"` // keys deleted
	HasGone bool   `json:",omitempty"` // Gone was reported
}

// state of the model. It is a value: == compares it, and nothing in it is shared.
type state struct {
	cells [keys + 1]cell // from 1
	live  uint32         // leases
	known uint32         // leases that were granted
	rev   uint64         // lower bound of the store's revision
}

var model = porcupine.Model{
	Init: func() any { return state{rev: 1} },
	Step: func(s, in, out any) (bool, any) {
		ok, next := s.(state).step(in.(request), out.(answer))
		return ok, next
	},
	DescribeOperation: func(in, out any) string { return describe(in.(request), out.(answer)) },
	DescribeState:     func(s any) string { return fmt.Sprintf("%+v", s.(state)) },
}

func describe(in request, out answer) string {
	return strings.ReplaceAll(fmt.Sprintf("%s %+v -> %+v", in.Say, in, out), "false", "no")
}

// step reports whether out is a legal response to in, and returns the next state.
func (s state) step(in request, out answer) (bool, state) {
	bit := uint32(1) << in.Lease
	switch in.Kind {
	case grant:
		s.live |= bit
		s.known |= bit
		return true, s
	case end, expire:
		if in.Kind == expire && s.known&bit == 0 {
			return false, s // a no-op here, so it can be linearized last instead
		}
		if s.live&bit == 0 {
			return out.Unknown || out.NoLease, s
		}
		if out.NoLease {
			return false, s
		}

		s.live &^= bit
		for k := range s.cells {
			if s.cells[k].Lease == in.Lease {
				s.cells[k] = cell{}
			}
		}

		return true, s
	}

	if !out.Unknown && !out.NoLease {
		for i, k := range in.Read {
			if s.cells[k] != out.Seen[i] {
				return false, s
			}
		}
	}

	holds := true
	for _, c := range in.If {
		have := s.cells[c.Key].Val
		if c.Lease {
			have = s.cells[c.Key].Lease
		}
		holds = holds && have == c.Want
	}

	lacks := false
	for _, w := range in.Then {
		lacks = lacks || holds && w.Lease != 0 && s.live&(1<<w.Lease) == 0
	}

	switch {
	case out.Unknown && out.Rev != 0: // its write was observed
		if !holds || lacks {
			return false, s
		}
	case out.Unknown:
		if !holds || lacks {
			return true, s
		}
	case lacks != out.NoLease, !lacks && holds == out.No:
		return false, s
	case lacks:
		return true, s
	case !holds:
		return s.reached(out.Rev, false)
	}

	wrote, gone := false, 0
	for _, w := range in.Then {
		c := &s.cells[w.Key]
		if w.KeepsLease {
			w.Lease = c.Lease
		}

		switch {
		case w.Val != 0:
			*c = cell{Val: w.Val, Mod: out.Rev, Count: c.Count + 1, Lease: w.Lease}
			wrote = true
		case c.Val != 0:
			*c = cell{}
			wrote = true
			gone++
		}
	}

	if out.HasGone && gone != out.Gone {
		return false, s
	}

	return s.reached(out.Rev, wrote)
}

// reached advances the state to a reported revision; 0 means none was reported.
func (s state) reached(rev uint64, wrote bool) (bool, state) {
	switch {
	case rev == 0:
		return true, s
	case rev < s.rev, wrote && rev == s.rev:
		return false, s
	}
	s.rev = rev
	return true, s
}

// operation is an entry of a history. Its times are logical, which orders events within one instant.
type operation struct {
	Client       int
	Call, Return int64 // Return is 0 if it never returned
	In           request
	Out          answer
}

// linearizable checks ops with porcupine.
func linearizable(ops []operation, patience time.Duration) (porcupine.CheckResult, porcupine.LinearizationInfo) {
	h := make([]porcupine.Operation, 0, len(ops))
	for _, o := range narrowUnknowns(ops) {
		if o.Return == 0 {
			o.Return = 1 << 60
		}

		h = append(h, porcupine.Operation{
			ClientId: o.Client,
			Input:    o.In,
			Output:   o.Out,
			Call:     o.Call,
			Return:   o.Return,
		})
	}

	return porcupine.CheckOperationsVerbose(model, h, patience)
}

// narrowUnknowns prunes porcupine's search. Each value has one writer, so a write of unknown outcome gets the revision
// at which its value was read. A lease cannot expire before the last operation that found it alive. Both kinds stay
// open-ended.
func narrowUnknowns(ops []operation) []operation {
	mods := map[int]uint64{}
	alive := map[int]int64{}
	for _, o := range ops {
		meet := func(lease int) { alive[lease] = max(alive[lease], o.Call) }
		for _, c := range o.Out.Seen {
			if c.Val != 0 {
				mods[c.Val] = c.Mod
			}
			meet(c.Lease)
		}

		if o.Out.Unknown || o.Out.No || o.Out.NoLease {
			continue
		}

		for _, c := range o.In.If {
			if c.Lease {
				meet(c.Want)
			}
		}

		for _, w := range o.In.Then {
			meet(w.Lease)
		}
	}

	out := slices.Clone(ops)
	for i := range out {
		o := &out[i]
		if o.In.Kind == expire {
			o.Call = max(o.Call, alive[o.In.Lease])
		}
		if !o.Out.Unknown {
			continue
		}

		for _, w := range o.In.Then {
			if m := mods[w.Val]; w.Val != 0 && m != 0 {
				o.Out.Rev = m
			}
		}
	}

	return out
}
