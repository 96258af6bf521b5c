// Package bare has what kube-apiserver itself does to the built-in kinds, for a server that stores these kinds whole
// and runs no controllers. On a cluster, the views of the rows do that work.
package bare

import (
	"reflect"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// addPreparation adds a step to a type's Prepare, for creations and updates. T is the type's Go type. old is nil for a
// creation, and prepare must not modify old.
func addPreparation[T any](t *kube.Type, prepare func(c *kube.Change, old, object *T)) {
	addUntypedPreparation(t, func(c *kube.Change) {
		if c.Delete != nil {
			return
		}

		var old *T
		if c.Old != nil {
			old = kube.As[T](c.Old)
		}

		object := kube.As[T](c.New)
		prepare(c, old, object)
		c.New = kube.From(object)
	})
}

// addUntypedPreparation adds a step for all writes, also for deletions.
func addUntypedPreparation(t *kube.Type, prepare func(*kube.Change)) {
	earlier := t.Prepare
	t.Prepare = func(c *kube.Change) {
		if earlier != nil {
			earlier(c)
		}
		prepare(c)
	}
}

// changesField reports whether an update changes the value at a path.
func changesField(c *kube.Change, path ...string) bool {
	return !reflect.DeepEqual(kube.Field[any](c.Old, path...), kube.Field[any](c.New, path...))
}
