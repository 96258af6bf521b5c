package netpolicy

// Go compiles the methods of each generic type that a package can reach, even through private fields and the signatures
// of private methods. The exported types therefore hold their persistent maps as any, and functions, not methods, give
// them back.

// snapshotOf returns nil for nil. The caller must not modify the snapshot.
func snapshotOf(p *Policies) *snapshot {
	if p == nil {
		return nil
	}
	if s, ok := p.state.(*snapshot); ok {
		return s
	}
	return &emptySnapshot
}

// emptySnapshot is that of the zero Policies.
var emptySnapshot snapshot

func builderOf(t *Tracker) *snapshotBuilder { return t.builder.(*snapshotBuilder) }

// elementsOf requires that e.elements is set.
func elementsOf(e *Enforcer) *elementIndex { return e.elements.(*elementIndex) }

// memo is a *sync.Map, whose fields are generic.
type memo interface {
	Load(key any) (value any, ok bool)
	Store(key, value any)
}
