package mvcc

import (
	"fmt"
	"math/rand"
	"slices"
	"sort"
	"strings"
)

// naive is the reference model: a full copy of all keys for each revision.
type naive struct {
	revs    []map[string]nkey // revs[i] is the state at revision i+1
	leases  map[int64]Lease
	granted uint64
}

type nkey struct {
	value              string
	create, mod, count uint64
	lease              int64
	expiry             Time
}

func nkeyOf(v Version) nkey {
	return nkey{string(v.Value()), v.Create(), v.Mod(), v.Count(), v.Lease(), v.Expiry()}
}

func newNaive() *naive { return &naive{revs: []map[string]nkey{{}}, leases: map[int64]Lease{}} }

func (n *naive) rev() uint64          { return uint64(len(n.revs)) }
func (n *naive) now() map[string]nkey { return n.revs[len(n.revs)-1] }

func (n *naive) keys(m map[string]nkey, sp Span) []string {
	var out []string
	for k := range m {
		if k >= sp.Lo && (sp.Inf || k < sp.Hi) {
			out = append(out, k)
		}
	}
	sort.Strings(out)
	return out
}

func (n *naive) cond(c Cond) bool {
	ks := n.keys(n.now(), c.Span)
	if c.Field == Unchanged {
		old := n.revs[c.Number-1]
		if !slices.Equal(ks, n.keys(old, c.Span)) {
			return false
		}

		for r := c.Number; r < n.rev(); r++ { // each state in between
			if !slices.Equal(ks, n.keys(n.revs[r], c.Span)) {
				return false
			}
		}

		for _, k := range ks {
			if n.now()[k].mod > c.Number {
				return false
			}
		}

		return true
	}

	one := func(k nkey, there bool) bool {
		cmp := 0
		if c.Field == Value {
			if !there {
				return false
			}
			cmp = strings.Compare(k.value, string(c.Bytes))
		} else {
			v := map[Field]uint64{Mod: k.mod, Create: k.create, Count: k.count, OfLease: uint64(k.lease)}[c.Field]
			if v < c.Number {
				cmp = -1
			} else if v > c.Number {
				cmp = 1
			}
		}

		return map[Compare]bool{Equal: cmp == 0, NotEqual: cmp != 0, Less: cmp < 0, Greater: cmp > 0}[c.Is]
	}

	if len(ks) == 0 {
		return one(nkey{}, false)
	}

	for _, k := range ks {
		if !one(n.now()[k], true) {
			return false
		}
	}

	return true
}

type ntxn struct {
	n      *naive
	cur    map[string]nkey
	tested []Span // by the conditions of the transactions that run
	wrote  bool
	out    []string
}

func (x *ntxn) rev() uint64 {
	if x.wrote {
		return x.n.rev() + 1
	}
	return x.n.rev()
}

// possible returns the first error status that prevents the chosen operations from being applied, if any.
func (n *naive) possible(t *Txn, floor uint64) Status {
	ops := t.Else
	if n.holds(t) {
		ops = t.Then
	}

	for _, o := range ops {
		_, there := n.now()[o.Key]
		switch {
		case o.Lease != 0 && !n.lease(o.Lease):
			return NoLease
		case o.Kind == AddKey:
			if _, status := n.sum(o); status != OK {
				return status
			}
		case o.Kind == PutKey && o.Flags&(Keep|KeepLease) != 0 && !there:
			return NoKey
		case o.Kind == GetKey && o.Query != nil && o.Query.At > n.rev():
			return Future
		case o.Kind == GetKey && o.Query != nil && o.Query.At != 0 && o.Query.At < floor:
			return Compacted
		case o.Kind == Nested:
			if status := n.possible(o.Txn, floor); status != OK {
				return status
			}
		}
	}

	return OK
}

// query implements etcd's Range from its documentation: filter, sort, then limit. With a sort target but no order, the
// limit (plus one) is applied first.
func (n *naive) query(m map[string]nkey, o Op) (kvs []string, count int, more bool) {
	ks := n.keys(m, o.Span)
	if o.Flags&Reverse != 0 {
		slices.Reverse(ks)
	}

	count = len(ks)
	q := Query{}
	if o.Query != nil {
		q = *o.Query
	}
	if q.CountOnly {
		return nil, count, false
	}

	filtered := q.MinMod+q.MaxMod+q.MinCreate+q.MaxCreate > 0
	if q.Order == Unordered && !filtered && o.Limit > 0 && len(ks) > o.Limit+1 {
		ks = ks[:o.Limit+1]
	}

	ks = slices.DeleteFunc(ks, func(k string) bool {
		v := m[k]
		return v.mod < q.MinMod || q.MaxMod > 0 && v.mod > q.MaxMod || v.create < q.MinCreate ||
			q.MaxCreate > 0 && v.create > q.MaxCreate
	})

	order := q.Order
	if order == Unordered && q.By != ByKey {
		order = Ascending
	}

	less := func(i, j int) bool {
		if order == Descending {
			i, j = j, i
		}

		a, b := m[ks[i]], m[ks[j]]
		switch q.By {
		case ByKey:
			return ks[i] < ks[j]
		case ByVersion:
			return a.count < b.count
		case ByCreate:
			return a.create < b.create
		case ByMod:
			return a.mod < b.mod
		default:
			return a.value < b.value
		}
	}

	if order == Descending || order == Ascending && q.By != ByKey {
		sort.Slice(ks, less)
	}
	if o.Limit > 0 && len(ks) > o.Limit {
		ks, more = ks[:o.Limit], true
	}

	for _, k := range ks {
		kvs = append(kvs, fmt.Sprint(k, m[k]))
	}

	return kvs, count, more
}

func (n *naive) lease(id int64) bool { _, ok := n.leases[id]; return ok }

func (n *naive) holds(t *Txn) bool {
	for _, c := range t.Conds {
		if !n.cond(c) {
			return false
		}
	}
	return true
}

func (x *ntxn) run(t *Txn) {
	ops := t.Else
	h := x.n.holds(t)
	if h {
		ops = t.Then
	}

	x.out = append(x.out, fmt.Sprint(h))
	show := func(k string) { x.out = append(x.out, fmt.Sprint(k, x.cur[k])) }
	for _, o := range ops {
		switch o.Kind {
		case PutKey:
			old, there := x.cur[o.Key]
			if there && o.Flags&Prev != 0 {
				show(o.Key)
			}

			v := nkey{string(o.Value), x.n.rev() + 1, x.n.rev() + 1, 1, o.Lease, o.Expiry}
			if there {
				v.create, v.count = old.create, old.count+1
			}
			if o.Flags&Keep != 0 {
				v.value = old.value
			}
			if o.Flags&KeepLease != 0 {
				v.lease = old.lease
			}
			if x.keepsExpiry(o) {
				v.expiry = old.expiry
			}

			x.cur[o.Key], x.wrote = v, true
		case AddKey:
			x.add(o)
			show(o.Key)
		case DeleteKey:
			ks := x.n.keys(x.cur, o.Span)
			for _, k := range ks {
				if o.Flags&Prev != 0 {
					show(k)
				}
				delete(x.cur, k)
				x.wrote = true
			}
			x.out = append(x.out, fmt.Sprint(len(ks)))
		case GetKey:
			m := x.cur
			if o.Query != nil && o.Query.At != 0 {
				m = x.n.revs[o.Query.At-1]
			}
			kvs, count, more := x.n.query(m, o)
			x.out = append(append(x.out, fmt.Sprint(count, more)), kvs...)
		case Nested:
			x.run(o.Txn)
		}
	}

	x.out = append(x.out, fmt.Sprint("at ", x.rev()))
}

func flattenResult(t *Txn, r *Result, out []string) []string {
	out = append(out, fmt.Sprint(r.Succeeded))
	ops := t.Else
	if r.Succeeded {
		ops = t.Then
	}

	for i, o := range ops {
		if o.Kind == GetKey {
			out = append(out, fmt.Sprint(r.Ops[i].Count, r.Ops[i].More))
		}

		for _, v := range r.Ops[i].Read {
			out = append(out, fmt.Sprint(v.Key(), nkeyOf(v)))
		}

		if o.Kind == DeleteKey {
			out = append(out, fmt.Sprint(r.Ops[i].Count))
		}
		if o.Kind == Nested {
			out = flattenResult(o.Txn, r.Ops[i].Txn, out)
		}
	}

	return append(out, fmt.Sprint("at ", r.Rev))
}

// script generates random operations that pass the API's validation.
type script struct {
	rng  *rand.Rand
	n    *naive
	keys []string

	template []byte // of the values; nil makes them small
}

// value returns one of a few values.
func (s *script) value() []byte {
	name := fmt.Sprint(s.rng.Intn(3))
	if s.template == nil && s.rng.Intn(6) == 0 {
		return []byte(oddNumbers[s.rng.Intn(len(oddNumbers))])
	}
	if s.template == nil {
		return []byte(name)
	}
	return newRow(name, s.template, 0)
}

func (s *script) key() string { return s.keys[s.rng.Intn(len(s.keys))] }

func (s *script) span() Span {
	switch s.rng.Intn(5) {
	case 0:
		return Span{Lo: s.key(), Inf: true}
	case 1:
		return PrefixSpan(s.key()[:1])
	case 2:
		a, b := s.key(), s.key()
		return Span{Lo: a, Hi: b} // may be empty
	default:
		return KeySpan(s.key())
	}
}

func (s *script) txn(depth int, puts map[string]bool, dels *[]Span) *Txn {
	t := &Txn{}
	for range s.rng.Intn(3) {
		c := Cond{Field: Field(s.rng.Intn(int(lastField) + 1)), Is: Compare(s.rng.Intn(4)), Span: s.span()}
		switch c.Field {
		case Value:
			c.Bytes = s.value()
		case Unchanged:
			c.Number = s.n.rev() - uint64(s.rng.Int63n(int64(min(s.n.rev(), 5))))
		case OfLease:
			c.Number = uint64(s.rng.Intn(3))
		case Count:
			c.Number = uint64(s.rng.Intn(3))
		default:
			c.Number = uint64(s.rng.Int63n(int64(s.n.rev()) + 2))
		}

		t.Conds = append(t.Conds, c)
	}

	t.Then = s.ops(depth, puts, dels)
	t.Else = s.ops(depth, puts, dels)
	return t
}

func (s *script) ops(depth int, puts map[string]bool, dels *[]Span) (ops []Op) {
	for range s.rng.Intn(4) {
		o := Op{Kind: Kind(1 + s.rng.Intn(int(AddKey))), Flags: byte(s.rng.Intn(4)) & Prev}
		switch o.Kind {
		case PutKey, AddKey:
			o.Key, o.Value = s.key(), s.value()
			if s.rng.Intn(3) == 0 {
				o.Lease = int64(s.rng.Intn(4))
			}

			switch s.rng.Intn(20) {
			case 0, 1:
				o.Flags, o.Value = o.Flags|Keep, nil
			case 2:
				o.Flags, o.Lease = o.Flags|KeepLease, 0
			case 3:
				o.Flags, o.Lease, o.Value = o.Flags|KeepLease|Keep, 0, nil
			}

			s.completeWrite(&o)

			clash := puts[o.Key]
			for _, d := range *dels {
				clash = clash || d.Contains(o.Key)
			}

			if clash {
				continue
			}

			puts[o.Key] = true
		case DeleteKey:
			o.Span = s.span()
			clash := false
			for k := range puts {
				clash = clash || o.Span.Contains(k)
			}
			if clash {
				continue
			}
			*dels = append(*dels, o.Span)
		case GetKey:
			o.Span, o.Limit = s.span(), s.rng.Intn(3)
			if s.rng.Intn(3) > 0 {
				o.Flags = byte(s.rng.Intn(2)) * Reverse
				break
			}

			bound := func() uint64 { return uint64(s.rng.Int63n(int64(s.n.rev())+3)) * uint64(s.rng.Intn(2)) }
			o.Query = &Query{
				MinMod:    bound(),
				MaxMod:    bound(),
				MinCreate: bound(),
				MaxCreate: bound(),
				By:        SortBy(s.rng.Intn(int(lastSortBy) + 1)),
				Order:     Order(s.rng.Intn(int(lastOrder) + 1)),
				CountOnly: s.rng.Intn(8) == 0,
			}
			if s.rng.Intn(2) == 0 {
				o.Query.MinMod, o.Query.MaxMod, o.Query.MinCreate, o.Query.MaxCreate = 0, 0, 0, 0
			}

			if s.rng.Intn(2) == 0 {
				o.Query.At = s.n.rev() - uint64(s.rng.Int63n(int64(min(s.n.rev(), 6)))) + uint64(s.rng.Intn(30)/29)
			}
		case Nested:
			if depth > 2 {
				continue
			}
			o.Txn = s.txn(depth+1, puts, dels)
		}

		ops = append(ops, o)
	}

	return ops
}

// fixUnchanged clamps conditions on history to the retained revisions. Below the floor they always fail, which is
// tested separately.
func fixUnchanged(t *Txn, floor uint64) {
	for i := range t.Conds {
		if c := &t.Conds[i]; c.Field == Unchanged {
			c.Number = max(c.Number, floor, 1)
		}
	}

	for _, ops := range [][]Op{t.Then, t.Else} {
		for i := range ops {
			if ops[i].Kind == Nested {
				fixUnchanged(ops[i].Txn, floor)
			}
		}
	}
}

func (n *naive) revoke(id int64) {
	if !n.lease(id) {
		return
	}

	delete(n.leases, id)
	next, changed := map[string]nkey{}, false
	for k, v := range n.now() {
		if v.lease == id {
			changed = true
			continue
		}
		next[k] = v
	}

	if changed {
		n.revs = append(n.revs, next)
	}
}
