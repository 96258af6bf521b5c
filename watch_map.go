package clusterparts

import (
	"context"
	"iter"
)

// Map returns w with its values converted by f. If f returns false the value is omitted, and deleted if it was present. f
// must be pure.
//
//go:noinline
func Map[T, U any](w Watch[T], f func(T) (U, bool)) Watch[U] {
	return func(ctx context.Context) iter.Seq2[Event[U], error] {
		return func(yield func(Event[U], error) bool) {
			in := map[string]bool{}
			for ev, err := range w(ctx) {
				out := Event[U]{Op: ev.Op, Key: ev.Key, Revision: ev.Revision}
				if err != nil {
					yield(Event[U]{}, err)
					return
				}
				switch ev.Op {
				case Put:
					u, ok := f(ev.Value)
					switch {
					case ok:
						in[ev.Key] = true
						out.Value = u
					case in[ev.Key]:
						delete(in, ev.Key)
						out.Op = Delete
					default:
						continue
					}
				case Delete:
					if !in[ev.Key] {
						continue
					}
					delete(in, ev.Key)
				case Reset:
					clear(in) // keys missing from the new snapshot need no Delete: Synced removes them
				}
				if !yield(out, nil) {
					return
				}
			}
		}
	}
}
