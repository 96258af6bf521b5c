package mvcc

import (
	"cmp"
	"maps"
	"math"
	"math/big"
	"slices"
)

// maxTestTime is small, so that many expiries are equal.
const maxTestTime = 6

var oddNumbers = []string{"", " 1", "1.0", "-07", "9223372036854775807", "-9223372036854775808", "9223372036854775808"}

func (s *script) time() Time { return Time(1 + s.rng.Intn(maxTestTime)) }

// completeWrite draws the delta of an add, and what a write says about the expiry.
func (s *script) completeWrite(o *Op) {
	if o.Kind == AddKey {
		deltas := []int64{0, 1, 1, -1, -2, math.MaxInt64, math.MinInt64}
		o.Flags, o.Value, o.Delta = 0, nil, deltas[s.rng.Intn(len(deltas))]
	}

	switch k := s.rng.Intn(8); {
	case o.Lease != 0:
	case k < 4 && o.Flags&KeepLease == 0:
		o.Expiry = s.time()
	case k == 4 && o.Kind == PutKey:
		o.Flags |= KeepExpiry
	case k == 5 && o.Kind == PutKey:
		o.Flags |= ClearExpiry
	}
}

func (n *naive) sum(add Op) (string, Status) {
	number := new(big.Int)
	if old, exists := n.now()[add.Key]; exists {
		if _, ok := number.SetString(old.value, 10); !ok || !number.IsInt64() {
			return "", NotNumber
		}
	}

	number.Add(number, big.NewInt(add.Delta))
	if !number.IsInt64() {
		return "", Overflow
	}
	return number.String(), OK
}

func (x *ntxn) add(o Op) {
	v, exists := x.cur[o.Key]
	if !exists {
		v = nkey{create: x.n.rev() + 1, lease: o.Lease, expiry: o.Expiry}
	}

	v.value, _ = x.n.sum(o)
	v.mod, v.count = x.n.rev()+1, v.count+1
	x.cur[o.Key], x.wrote = v, true
}

func (x *ntxn) keepsExpiry(put Op) bool {
	if put.Expiry != 0 || put.Lease != 0 || put.Flags&ClearExpiry != 0 {
		return false
	}
	isTested := slices.ContainsFunc(x.tested, func(sp Span) bool { return sp.Contains(put.Key) })
	return isTested || put.Flags&(Keep|KeepLease|KeepExpiry) != 0
}

func (n *naive) testedSpans(t *Txn) (spans []Span) {
	for _, c := range t.Conds {
		spans = append(spans, c.Span)
	}

	ops := t.Else
	if n.holds(t) {
		ops = t.Then
	}
	for _, o := range ops {
		if o.Kind == Nested {
			spans = append(spans, n.testedSpans(o.Txn)...)
		}
	}
	return spans
}

func (k nkey) isDue(now Time) bool { return k.expiry != 0 && k.expiry <= now }

func (n *naive) dueKeys(sp Span, now Time) []string {
	return slices.DeleteFunc(n.keys(n.now(), sp), func(key string) bool { return !n.now()[key].isDue(now) })
}

// meetsDueKey reports whether either branch uses a key that is due, other than by overwriting it.
func (n *naive) meetsDueKey(t *Txn, now Time) bool {
	if slices.ContainsFunc(t.Conds, func(c Cond) bool { return len(n.dueKeys(c.Span, now)) > 0 }) {
		return true
	}

	return slices.ContainsFunc(slices.Concat(t.Then, t.Else), func(o Op) bool {
		switch o.Kind {
		case Nested:
			return n.meetsDueKey(o.Txn, now)
		case GetKey, DeleteKey:
			return len(n.dueKeys(o.Span, now)) > 0
		default:
			return n.now()[o.Key].isDue(now) && (o.Kind == AddKey || o.Flags&^ClearExpiry != 0)
		}
	})
}

func (n *naive) expireKeys(now Time, limit int) {
	due, next := n.dueKeys(Span{Inf: true}, now), maps.Clone(n.now())
	slices.SortStableFunc(due, func(a, b string) int { return cmp.Compare(next[a].expiry, next[b].expiry) })
	for _, key := range due[:min(limit, len(due))] {
		delete(next, key)
	}

	if len(next) < len(n.now()) {
		n.revs = append(n.revs, next)
	}
}
