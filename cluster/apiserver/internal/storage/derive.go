package storage

import (
	"context"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	// These bound the values of one kind, and the JSON of their objects. Most beyond that are of objects that are gone.
	maxDerived      = 20_000
	maxDerivedBytes = 32 << 20

	maxDerivedKey = 512 // bytes; a request may name an object that cannot exist
)

// derivations are the values of one Go type that were derived from the objects of one kind.
type derivations[T any] struct {
	mu     sync.Mutex
	byName map[kube.Name]derivation[T]
	bytes  int // of all their sources
}

type derivation[T any] struct {
	value   T
	sources []*kube.Entry
	checked raftstore.Revision // the view's last change when the sources were read
}

func (d derivation[T]) sourceBytes() (total int) {
	for _, e := range d.sources {
		total += e.Size()
	}
	return total
}

type derivationsKey[T any] struct{}

// Derive returns the value that build makes of some objects of a type, as its view has them. The objects are the one
// with the name, if that exists, or all in the namespace if name.Name is empty.
//
// The value is never behind the replica. It is kept until one of its own objects changes, so callers must not modify
// it. All calls with the same t and T must have the same build.
func Derive[T any](
	ctx context.Context, s *Store, t *kube.Type, name kube.Name, build func([]*kube.Entry) T,
) (none T, _ error) {
	last, err := s.LastChange(ctx, t.View)
	if err != nil {
		return none, err
	}

	all := derivationsOf[T](t)
	d, isKnown := all.find(name)
	if isKnown && d.checked >= last {
		return d.value, nil
	}

	sources, err := s.readSources(ctx, t.View, name)
	if err != nil {
		return none, err
	}

	if !isKnown || !slices.EqualFunc(sources, d.sources, isSameVersion) {
		d = derivation[T]{value: build(sources), sources: sources}
	}

	d.checked = last
	all.keep(name, d)
	return d.value, nil
}

func derivationsOf[T any](t *kube.Type) *derivations[T] {
	all, isKnown := t.Memo.Load(derivationsKey[T]{})
	if !isKnown {
		all, _ = t.Memo.LoadOrStore(derivationsKey[T]{}, &derivations[T]{byName: map[kube.Name]derivation[T]{}})
	}
	return all.(*derivations[T])
}

func (s *Store) readSources(ctx context.Context, v *kube.View, name kube.Name) ([]*kube.Entry, error) {
	if name.Name == "" {
		return s.List(ctx, v, name.Namespace)
	}

	e, err := s.Read(ctx, v, name)
	if e == nil {
		return nil, err
	}

	return []*kube.Entry{e}, nil
}

func isSameVersion(a, b *kube.Entry) bool { return a.Version == b.Version && a.Meta.UID == b.Meta.UID }

func (all *derivations[T]) find(name kube.Name) (_ derivation[T], isKnown bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	d, isKnown := all.byName[name]
	return d, isKnown
}

func (all *derivations[T]) keep(name kube.Name, d derivation[T]) {
	if len(name.Namespace)+len(name.Name) > maxDerivedKey {
		return
	}

	all.mu.Lock()
	defer all.mu.Unlock()

	all.bytes += d.sourceBytes() - all.byName[name].sourceBytes()
	if len(all.byName) >= maxDerived || all.bytes > maxDerivedBytes {
		clear(all.byName)
		all.bytes = d.sourceBytes()
	}

	all.byName[name] = d
}
