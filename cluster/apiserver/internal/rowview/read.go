package rowview

import (
	"encoding/json"
	"hash/crc32"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/clientstatus"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (v *view) readEntry(r kube.Reader, name kube.Name) (*kube.Entry, error) {
	in := v.beginReading(r, name)
	if in == nil {
		return nil, nil
	}

	o, err := in.assembleObject()
	if o == nil {
		return nil, err
	}

	in.addClientStatus(o)
	if v.setStatusDefaults != nil {
		v.setStatusDefaults(o.Object)
	}

	meta := new(in.side.Metadata)
	if owner := v.findController(in.Row); owner != nil && metav1.GetControllerOfNoCopy(meta) == nil {
		meta.OwnerReferences = append(withoutOwner(meta.OwnerReferences, owner), *owner)
	}

	meta.Labels = o.GetLabels()
	meta.Annotations = o.GetAnnotations()
	if text, has := in.side.Metadata.Annotations[lastApplied]; has {
		metav1.SetMetaDataAnnotation(meta, lastApplied, text)
	}

	delete(o.Object, "metadata")
	e := kube.NewEntry(meta, in.revision, kube.Encode(o.Object))
	e.Derived = in.isDerived
	return e, nil
}

func (v *view) findController(row raftstore.KV) *metav1.OwnerReference {
	if v.controllerOf == nil {
		return nil
	}
	return v.controllerOf(row)
}

func withoutOwner(all []metav1.OwnerReference, owner *metav1.OwnerReference) []metav1.OwnerReference {
	return slices.DeleteFunc(slices.Clone(all), func(ref metav1.OwnerReference) bool { return ref.UID == owner.UID })
}

// beginReading returns nil if there is no row.
func (v *view) beginReading(r kube.Reader, name kube.Name) *reading {
	stored := state.Object{Namespace: name.Namespace, Name: name.Name}
	var found bool
	if v.isExact {
		stored.Row, found = r.Get(v.rowKey(name))
	} else {
		stored, found = v.kind.GetFrom(r.Get, name.Namespace, name.Name)
	}

	if !found {
		return nil
	}

	in := &reading{view: v, Reader: r, Object: stored, side: storage.ReadSide(r, stored.Row, name)}
	in.rest = decodeOrZero[sideRest](in.side.Rest)
	in.revision = max(in.Row.Mod, in.side.Revision)
	if v.t.HasGeneration && in.Row.Version > in.side.Puts {
		in.side.Metadata.Generation += int64(in.Row.Version - in.side.Puts)
	}

	return in
}

func decodeOrZero[T any](data []byte) (value T) {
	if len(data) > 0 && json.Unmarshal(data, &value) != nil {
		return *new(T)
	}
	return value
}

func decodeOrNil(data []byte) *kube.Object {
	if o, err := kube.Decode(data); err == nil {
		return o
	}
	return nil
}

// assembleObject returns the object with the cluster's own status, or nil. Of its metadata only the labels and
// annotations count: the owners and finalizers in a manifest that was applied are those of another cluster.
func (in *reading) assembleObject() (o *kube.Object, err error) {
	switch {
	case in.rest.Whole != nil && in.Row.Version <= in.side.Puts: // Go has not written the row since
		o = decodeOrNil(in.rest.Whole)
	case in.Written != nil:
		o = decodeOrNil(in.Written)
	case in.fromRow != nil:
		o, err = in.fromRow(in)
	default:
		o = decodeOrNil(in.Row.Value)
	}

	if o == nil {
		return nil, err
	}

	o.SetGroupVersionKind(in.t.GroupVersionKind)
	if in.isExact {
		return o, nil
	}

	kube.HideStandIns(o)
	o = manifestOf(o)
	if in.Written == nil && len(in.rowLacks) > 0 {
		o.SetLabels(labels.Merge(in.side.Metadata.Labels, o.GetLabels()))
		o.SetAnnotations(labels.Merge(in.side.Metadata.Annotations, o.GetAnnotations()))
	}

	if in.complete != nil {
		in.complete(in, o)
	}

	if _, err := in.t.Normalize(o); err != nil {
		return nil, nil //nolint:nilerr // one row must not fail the lists
	}

	return o, nil
}

// manifestOf returns the parts of an object that its author writes. The result shares its values with the object.
func manifestOf(o *kube.Object) *kube.Object {
	members := kube.Without(o, "status")
	meta := map[string]any{}
	for _, member := range []string{"namespace", "name", "labels", "annotations"} {
		if value := kube.Field[any](o, "metadata", member); value != nil {
			meta[member] = value
		}
	}
	members["metadata"] = meta
	return &kube.Object{Object: members}
}

func sumStatus(o *kube.Object) uint32 {
	return crc32.ChecksumIEEE(kube.Encode(kube.Field[any](o, "status")))
}

// addClientStatus adds to the cluster's status of an object what a client has written.
func (in *reading) addClientStatus(o *kube.Object) {
	if in.rest.Status == nil {
		return
	}

	status := kube.Field[map[string]any](o, "status")
	written := kube.Field[map[string]any](decodeOrNil(in.rest.Status), "status")
	clientstatus.Untyped(in.passing...).Overlay(&status, &written, in.rest.Replaces == sumStatus(o))

	if status == nil {
		delete(o.Object, "status")
	} else {
		o.Object["status"] = status
	}
}
