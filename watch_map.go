package clusterparts

import (
	"context"
	"iter"
)

// Map returns w with its values converted by f. If f returns false the value is omitted, and deleted if it was present.
// f must be pure.
//
//go:noinline
func Map[T, U any](w Watch[T], f func(T) (U, bool)) Watch[U] {
	return func(ctx context.Context) iter.Seq2[Event[U], error] {
		return func(yield func(Event[U], error) bool) {
			present := presentKeys{}
			for ev, err := range w(ctx) {
				if err != nil {
					yield(Event[U]{}, err)
					return
				}

				out, kept := Event[U]{Key: ev.Key, Revision: ev.Revision}, false
				if ev.Op == Put {
					var u U
					u, kept = f(ev.Value)
					if kept {
						out.Value, out.Prefix = u, ev.Prefix
					}
				}

				var send bool
				out.Op, send = present.convert(ev.Op, ev.Key, kept)
				if send && !yield(out, nil) {
					return
				}
			}
		}
	}
}

// presentKeys are those that a mapped watch has put.
type presentKeys map[string]bool

// convert returns what a mapped watch sends for an event, if anything. kept is whether it keeps the value of a Put.
func (p presentKeys) convert(op Op, key string, kept bool) (_ Op, send bool) {
	switch {
	case op == Put && kept:
		p[key] = true
	case op == Put || op == Delete:
		defer delete(p, key)
		return Delete, p[key]
	case op == Reset:
		clear(p) // keys missing from the new snapshot need no Delete: Synced removes them
	}

	return op, true
}
