package registry

import (
	"cmp"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/raftstore"
)

// EnsureTx is for the objects that the server needs whatever admission says. T is one of Kubernetes' Go types. mend
// gets the object, which is empty if there is none, fills in the defaults too, and reports whether it has changed one
// that exists.
func EnsureTx[T any](tx *raftstore.Tx, t *kube.Type, name kube.Name, mend func(*T) bool) error {
	old, err := t.View.Read(kube.TxReader{Tx: tx}, name)
	if err != nil {
		return err
	}

	typed := cmp.Or(kube.Typed[T](old), new(T))
	if !mend(typed) && old != nil {
		return nil
	}

	o := kube.From(typed)
	o.SetGroupVersionKind(t.GroupVersionKind)
	if old == nil {
		o.SetNamespace(name.Namespace)
		o.SetName(name.Name)
		o.SetCreationTimestamp(metav1.Now())
	}

	return t.View.Write(tx, &kube.Change{Type: t, Name: name, Old: old.Object(), New: o})
}
