package clusterparts

import (
	"context"
	"iter"
)

// Join combines each A with the B that has the key names(a). f receives a nil b while that B does not exist, and when
// names returns "". The result has the keys of the watch as. If f returns false, the value is omitted, and deleted if
// it was present. The cost of a change to a B is proportional to the number of As that refer to that B.
//
// Resets and revisions are handled as in [Merge]; the revision of a value is the later of the revisions of its A and
// its B. names and f must be pure and must not retain b.
func Join[A, B, U any](as Watch[A], bs Watch[B], names func(A) string, f func(a A, b *B) (U, bool)) Watch[U] {
	both := Merge(
		prefixKeys(as, "a", func(a A) either[A, B] { return either[A, B]{a: a} }),
		prefixKeys(bs, "b", func(b B) either[A, B] { return either[A, B]{b: b} }))
	return func(ctx context.Context) iter.Seq2[Event[U], error] {
		return func(yield func(Event[U], error) bool) {
			j := joiner[A, B, U]{
				yield:     yield,
				names:     names,
				f:         f,
				as:        map[string]leftEntry[A]{},
				bs:        map[string]*rightEntry[B]{},
				referrers: map[string]map[string]bool{},
				emitted:   map[string]uint64{},
			}

			for ev, err := range both(ctx) {
				if err != nil {
					yield(Event[U]{}, err)
					return
				}
				if !j.joinEvent(ev) {
					return
				}
			}
		}
	}
}

// either holds a value from one of two watches; the first letter of its key tells which.
type either[A, B any] struct {
	a A
	b B
}

// prefixKeys returns w with prefix added to its keys and f applied to its values.
func prefixKeys[T, U any](w Watch[T], prefix string, f func(T) U) Watch[U] {
	if w == nil {
		return nil
	}

	return func(ctx context.Context) iter.Seq2[Event[U], error] {
		return func(yield func(Event[U], error) bool) {
			for ev, err := range w(ctx) {
				out := Event[U]{Op: ev.Op, Revision: ev.Revision}
				switch ev.Op {
				case Put:
					out.Key, out.Value = prefix+ev.Key, f(ev.Value)
				case Delete:
					out.Key = prefix + ev.Key
				}

				if !yield(out, err) || err != nil {
					return
				}
			}
		}
	}
}

type leftEntry[A any] struct {
	a    A
	name string // key of its B
	rev  uint64
}

type rightEntry[B any] struct {
	b   B
	rev uint64
}

// joiner is the state of one watch of a Join. Its methods return false when the watch must stop.
type joiner[A, B, U any] struct {
	yield     func(Event[U], error) bool
	names     func(A) string
	f         func(A, *B) (U, bool)
	as        map[string]leftEntry[A]
	bs        map[string]*rightEntry[B]
	referrers map[string]map[string]bool // from a B's key to the keys of the As that refer to it
	emitted   map[string]uint64          // keys whose last event was a Put, with its revision
	synced    bool
}

func (j *joiner[A, B, U]) joinEvent(ev Event[either[A, B]]) bool {
	switch ev.Op {
	case Put, Delete:
		if key := ev.Key[1:]; ev.Key[0] == 'a' {
			return j.updateLeft(key, ev)
		} else {
			return j.updateRight(key, ev)
		}
	case Synced: // nothing was sent so far: a partial snapshot would show As without their Bs
		j.synced = true
		for key := range j.as {
			if !j.emitJoined(key, 0) {
				return false
			}
		}
	}

	return j.yield(Event[U]{Op: ev.Op, Revision: ev.Revision}, nil)
}

func (j *joiner[A, B, U]) updateLeft(key string, ev Event[either[A, B]]) bool {
	if old, had := j.as[key]; had {
		delete(j.as, key)
		delete(j.referrers[old.name], key)
		if len(j.referrers[old.name]) == 0 {
			delete(j.referrers, old.name)
		}
	}

	if ev.Op == Put {
		name := j.names(ev.Value.a)
		j.as[key] = leftEntry[A]{ev.Value.a, name, ev.Revision}
		if name != "" {
			if j.referrers[name] == nil {
				j.referrers[name] = map[string]bool{}
			}
			j.referrers[name][key] = true
		}
	}

	return j.emitJoined(key, ev.Revision)
}

func (j *joiner[A, B, U]) updateRight(key string, ev Event[either[A, B]]) bool {
	delete(j.bs, key)
	if ev.Op == Put {
		j.bs[key] = &rightEntry[B]{ev.Value.b, ev.Revision}
	}

	for user := range j.referrers[key] {
		if !j.emitJoined(user, ev.Revision) {
			return false
		}
	}

	return true
}

// emitJoined sends the current state of key after a write at revision rev.
func (j *joiner[A, B, U]) emitJoined(key string, rev uint64) bool {
	if !j.synced {
		return true
	}

	var u U
	a, ok := j.as[key]
	if ok {
		rev = max(rev, a.rev)
		var b *B
		if r := j.bs[a.name]; r != nil && a.name != "" {
			rev = max(rev, r.rev)
			b = &r.b
		}
		u, ok = j.f(a.a, b)
	}

	last, was := j.emitted[key]
	rev = max(rev, last)
	switch {
	case ok:
		j.emitted[key] = rev
		return j.yield(Event[U]{Op: Put, Key: key, Value: u, Revision: rev}, nil)
	case was:
		delete(j.emitted, key)
		return j.yield(Event[U]{Op: Delete, Key: key, Revision: rev}, nil)
	}

	return true
}
