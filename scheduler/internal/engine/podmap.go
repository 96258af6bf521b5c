package engine

import "iter"

// PodMap indexes pods by namespace and name. With one map per namespace, each key is one string instead of two.
type PodMap struct {
	byNamespace map[string]map[string]*Pod
	count       int
}

// Get returns a pod, or nil.
func (l *PodMap) Get(namespace, name string) *Pod { return l.byNamespace[namespace][name] }

// Set adds or replaces a pod, or deletes it if p is nil.
func (l *PodMap) Set(namespace, name string, p *Pod) {
	in := l.byNamespace[namespace]
	l.count -= len(in)
	switch {
	case p != nil && in == nil:
		if l.byNamespace == nil {
			l.byNamespace = map[string]map[string]*Pod{}
		}
		in = map[string]*Pod{name: p}
		l.byNamespace[namespace] = in
	case p != nil:
		in[name] = p
	default:
		delete(in, name)
		if len(in) == 0 {
			delete(l.byNamespace, namespace)
		}
	}

	l.count += len(in)
}

// Len returns the number of pods.
func (l *PodMap) Len() int { return l.count }

// All yields the pods in unspecified order.
func (l *PodMap) All() iter.Seq[*Pod] {
	return func(yield func(*Pod) bool) {
		for _, in := range l.byNamespace {
			for _, p := range in {
				if !yield(p) {
					return
				}
			}
		}
	}
}
