package mvcc

import (
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// Field is the property of a key that a condition tests.
type Field uint8

// The fields.
const (
	Mod Field = iota
	Create
	Count
	OfLease
	Value
	Unchanged // no write in the span since revision Number
	lastField = Unchanged
)

// Compare is the operator of a condition.
type Compare uint8

// The comparisons.
const (
	Equal Compare = iota
	NotEqual
	Less
	Greater
	lastCompare = Greater
)

// Kind is what an operation of a transaction does.
type Kind uint8

// The kinds.
const (
	GetKey Kind = 1 + iota
	PutKey
	DeleteKey
	Nested
	AddKey
)

// Flags of an operation of a transaction.
const (
	Prev = 1 << iota
	Keep // keep the key's value
	Reverse
	hasQuery // a Query follows; used only in the encoding
	KeepLease
	hasExpiry // an Expiry follows; used only in the encoding
	KeepExpiry
	ClearExpiry
)

// MaxDepth limits the nesting of transactions, and MaxKey the length of a key in bytes.
const (
	MaxDepth = 8
	MaxKey   = 4096
)

const maxLimit = 1 << 31 // more keys than any read can return

// Txn is a transaction.
type Txn struct {
	Conds      []Cond
	Then, Else []Op
	succeeded  bool // whether Conds hold; set before anything is applied
	failedCond int  // otherwise, the first that does not
}

// Cond is a condition.
type Cond struct {
	Field  Field
	Is     Compare
	Span   Span
	Number uint64
	Bytes  []byte
}

// Op is an operation of a transaction.
type Op struct {
	Kind   Kind
	Flags  byte
	Span   Span   // GetKey, DeleteKey
	Key    string // PutKey, AddKey
	Value  []byte // shares the entry's memory
	Lease  int64
	Expiry Time  // PutKey, AddKey
	Delta  int64 // AddKey
	Limit  int
	Query  *Query // GetKey; nil: the zero Query
	Txn    *Txn
}

// NeedsExpiryVersion reports whether t uses something that ExpiryVersion has added.
func (t *Txn) NeedsExpiryVersion() bool {
	return t.anyOp(func(o *Op) bool {
		return o.Kind == AddKey || o.Expiry != 0 || o.Flags&(hasExpiry|KeepExpiry|ClearExpiry) != 0
	})
}

// anyOp reports whether f is true for an operation of either branch, at any depth.
func (t *Txn) anyOp(f func(*Op) bool) bool {
	for _, ops := range [...][]Op{t.Then, t.Else} {
		for i := range ops {
			if o := &ops[i]; f(o) || o.Kind == Nested && o.Txn.anyOp(f) {
				return true
			}
		}
	}
	return false
}

// FirstExpiry returns the earliest expiry that t sets, or 0 if it sets none.
func (t *Txn) FirstExpiry() (first Time) {
	t.anyOp(func(o *Op) bool {
		if o.Expiry != 0 && (first == 0 || o.Expiry < first) {
			first = o.Expiry
		}
		return false
	})
	return first
}

// StartExpiries turns the expiries of t, which count from 0 until then, into times.
func (t *Txn) StartExpiries(now Time) {
	t.anyOp(func(o *Op) bool {
		if o.Expiry != 0 {
			o.Expiry += now
		}
		return false
	})
}

// DependsOn reports whether f is true for a span whose keys can affect the outcome of t.
func (t *Txn) DependsOn(f func(Span) bool) bool {
	tests := func(t *Txn) bool { return slices.ContainsFunc(t.Conds, func(c Cond) bool { return f(c.Span) }) }

	return tests(t) || t.anyOp(func(o *Op) bool {
		switch o.Kind {
		case Nested:
			return tests(o.Txn)
		case PutKey:
			return o.Flags&(Prev|Keep|KeepLease|KeepExpiry) != 0 && f(KeySpan(o.Key))
		case AddKey:
			return f(KeySpan(o.Key))
		default:
			return f(o.Span)
		}
	})
}

func appendSpan(b []byte, s Span) []byte {
	if k, ok := s.SingleKey(); ok {
		return codec.AppendString(append(b, 0), k)
	}
	if s.Inf {
		return codec.AppendString(append(b, 1), s.Lo)
	}
	return codec.AppendString(codec.AppendString(append(b, 2), s.Lo), s.Hi)
}

func decodeSpan(d *codec.Decoder) Span {
	switch d.Byte() {
	case 0:
		return KeySpan(d.Text())
	case 1:
		return Span{Lo: d.Text(), Inf: true}
	case 2:
		return Span{Lo: d.Text(), Hi: d.Text()}
	}

	d.Fail()
	return Span{}
}

func appendQuery(b []byte, q *Query) []byte {
	for _, n := range []uint64{q.At, q.MinMod, q.MaxMod, q.MinCreate, q.MaxCreate} {
		b = codec.AppendUint(b, n)
	}
	return codec.AppendBool(append(b, byte(q.By), byte(q.Order)), q.CountOnly)
}

func decodeQuery(d *codec.Decoder) *Query {
	q := &Query{
		At: d.Uint(), MinMod: d.Uint(), MaxMod: d.Uint(), MinCreate: d.Uint(), MaxCreate: d.Uint(),
		By: SortBy(d.Byte()), Order: Order(d.Byte()), CountOnly: d.Bool(),
	}
	if q.By > lastSortBy || q.Order > lastOrder {
		d.Fail()
	}
	return q
}

func appendTxn(b []byte, t *Txn) []byte {
	b = codec.AppendUint(b, uint64(len(t.Conds)))
	for i := range t.Conds {
		c := &t.Conds[i]
		b = appendSpan(append(b, byte(c.Field), byte(c.Is)), c.Span)
		if c.Field == Value {
			b = codec.AppendString(b, c.Bytes)
		} else {
			b = codec.AppendUint(b, c.Number)
		}
	}

	return appendOps(appendOps(b, t.Then), t.Else)
}

func appendOps(b []byte, ops []Op) []byte {
	b = codec.AppendUint(b, uint64(len(ops)))
	for i := range ops {
		o := &ops[i]
		flags := o.Flags &^ (hasQuery | hasExpiry)
		if o.Kind == GetKey && o.Query != nil {
			flags |= hasQuery
		}
		if o.Expiry != 0 {
			flags |= hasExpiry
		}

		b = append(b, byte(o.Kind), flags)
		switch o.Kind {
		case PutKey:
			b = codec.AppendUint(codec.AppendString(codec.AppendString(b, o.Key), o.Value), uint64(o.Lease))
		case GetKey:
			b = codec.AppendUint(appendSpan(b, o.Span), uint64(o.Limit))
			if o.Query != nil {
				b = appendQuery(b, o.Query)
			}
		case DeleteKey:
			b = appendSpan(b, o.Span)
		case Nested:
			b = appendTxn(b, o.Txn)
		case AddKey:
			b = codec.AppendUint(codec.AppendUint(codec.AppendString(b, o.Key), uint64(o.Delta)), uint64(o.Lease))
		}

		if o.Expiry != 0 {
			b = codec.AppendUint(b, uint64(o.Expiry))
		}
	}

	return b
}

// decodeBuffer lends the memory for decoded transactions, which would otherwise be most of the garbage of applying a
// log. The memory is valid until release. A nil decodeBuffer allocates.
type decodeBuffer struct {
	txns []Txn
	ops  []Op
}

const maxBuffered = 4096 // elements of each kind

func (b *decodeBuffer) takeTxn() *Txn {
	if b == nil {
		return &Txn{}
	}
	return &takeElements(&b.txns, 1)[0]
}

// takeOps returns an empty slice with room for n, at most maxBuffered.
func (b *decodeBuffer) takeOps(n int) []Op {
	if b == nil {
		return make([]Op, 0, n)
	}
	return takeElements(&b.ops, n)[:0]
}

// takeElements returns n zero elements from the spare capacity of buf, after replacing a full buf with a larger one.
func takeElements[T any](buf *[]T, n int) []T {
	if len(*buf)+n > cap(*buf) {
		*buf = make([]T, 0, min(2*cap(*buf)+n, maxBuffered))
	}
	at := len(*buf)
	*buf = (*buf)[:at+n]
	return (*buf)[at : at+n : at+n]
}

func (b *decodeBuffer) release() {
	clear(b.txns) // they refer to the entry's memory
	clear(b.ops)
	b.txns, b.ops = b.txns[:0], b.ops[:0]
}

func decodeTxn(d *codec.Decoder, depth int, buf *decodeBuffer) *Txn {
	t := buf.takeTxn()
	if depth > MaxDepth {
		d.Fail()
		return t
	}

	if n := d.Count(); n > 0 {
		t.Conds = make([]Cond, 0, min(n, 64))
		for range n {
			c := Cond{Field: Field(d.Byte()), Is: Compare(d.Byte()), Span: decodeSpan(d)}
			if c.Field > lastField || c.Is > lastCompare {
				d.Fail()
			}

			if c.Field == Value {
				c.Bytes = d.Blob()
			} else {
				c.Number = d.Uint()
			}

			if d.Err != nil {
				return t
			}

			t.Conds = append(t.Conds, c)
		}
	}

	t.Then, t.Else = decodeOps(d, depth, buf), decodeOps(d, depth, buf)
	return t
}

func decodeOps(d *codec.Decoder, depth int, buf *decodeBuffer) []Op {
	n := d.Count()
	if n == 0 {
		return nil
	}

	ops := buf.takeOps(min(n, 256))
	for range n {
		o := Op{Kind: Kind(d.Byte()), Flags: d.Byte()}
		switch o.Kind {
		case PutKey:
			o.Key, o.Value, o.Lease = d.Text(), d.Blob(), int64(d.Uint())
		case GetKey:
			o.Span, o.Limit = decodeSpan(d), int(min(d.Uint(), maxLimit))
			if o.Flags&hasQuery != 0 {
				o.Query = decodeQuery(d)
			}
		case DeleteKey:
			o.Span = decodeSpan(d)
		case Nested:
			o.Txn = decodeTxn(d, depth+1, buf)
		case AddKey:
			o.Key, o.Delta, o.Lease = d.Text(), int64(d.Uint()), int64(d.Uint())
		default:
			d.Fail()
		}

		if o.Flags&hasExpiry != 0 {
			o.Expiry = min(Time(d.Uint()), MaxTime)
		}

		if d.Err != nil {
			return nil
		}

		ops = append(ops, o)
	}

	return ops
}
