package kube

import "sync"

// Alike lets the changes of a batch share the results of costly steps, if their objects differ only in their names. The
// pods of a set are such objects. The zero value is empty, and is safe for concurrent use.
type Alike struct {
	groups sync.Map // of *sync.Map, by the encoded labels, annotations and spec
}

// Remember returns the result of compute, which runs only once for the changes that are alike and name the same step.
// compute must depend only on step, and on the namespace, labels, annotations and spec of c.New, which must not change
// any more. Nobody may modify the result.
func Remember[T any](c *Change, step any, compute func() T) T {
	if c.Alike == nil {
		return compute()
	}

	if c.group == nil {
		meta := Field[map[string]any](c.New, "metadata")
		key := Encode([]any{meta["namespace"], meta["labels"], meta["annotations"], c.New.Object["spec"]})
		group, _ := c.Alike.groups.LoadOrStore(string(key), new(sync.Map))
		c.group = group.(*sync.Map)
	}

	once, _ := c.group.LoadOrStore(step, sync.OnceValue(compute))
	return once.(func() T)()
}
