// Package kube is the vocabulary of the API server's packages: objects, their types, the views of rows, and requests.
package kube

import (
	"errors"
	"maps"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	kjson "sigs.k8s.io/json"
)

// Object is one in the form of decoded JSON, with whole numbers as int64.
type Object = unstructured.Unstructured

// Name identifies an object among those of its type. Namespace is empty for a type without namespaces.
type Name struct{ Namespace, Name string }

// ParseName is the inverse of [Name.String].
func ParseName(key string) Name {
	if namespace, name, found := strings.Cut(key, "/"); found {
		return Name{namespace, name}
	}
	return Name{Name: key}
}

// NameOf returns that of an object.
func NameOf(o metav1.Object) Name { return Name{o.GetNamespace(), o.GetName()} }

// String returns namespace/name, or the name alone.
func (n Name) String() string {
	if n.Namespace == "" {
		return n.Name
	}
	return n.Namespace + "/" + n.Name
}

// Field returns the value at a path without copying it, or the zero value if there is none of that type. o may be nil.
func Field[T any](o *Object, path ...string) (value T) {
	if o != nil {
		found, _, _ := unstructured.NestedFieldNoCopy(o.Object, path...)
		value, _ = found.(T)
	}
	return value
}

// SetField copies a value of decoded JSON to a path. nil removes the field.
func SetField(o *Object, value any, path ...string) {
	if value == nil {
		unstructured.RemoveNestedField(o.Object, path...)
	} else {
		_ = unstructured.SetNestedField(o.Object, value, path...) // below what is no object, there is no such field
	}
}

// MetaOf returns a copy of a normalized object's metadata.
func MetaOf(o *Object) *metav1.ObjectMeta {
	meta := &metav1.ObjectMeta{ // As takes several times as long
		Name:                       o.GetName(),
		GenerateName:               o.GetGenerateName(),
		Namespace:                  o.GetNamespace(),
		UID:                        o.GetUID(),
		ResourceVersion:            o.GetResourceVersion(),
		Generation:                 o.GetGeneration(),
		CreationTimestamp:          o.GetCreationTimestamp(),
		DeletionTimestamp:          o.GetDeletionTimestamp(),
		DeletionGracePeriodSeconds: o.GetDeletionGracePeriodSeconds(),
		Labels:                     o.GetLabels(),
		Annotations:                o.GetAnnotations(),
		OwnerReferences:            o.GetOwnerReferences(),
		Finalizers:                 o.GetFinalizers(),
	}

	for _, item := range Field[[]any](o, "metadata", "managedFields") {
		members, _ := item.(map[string]any)
		meta.ManagedFields = append(meta.ManagedFields, managedFieldsOf(members))
	}

	return meta
}

func managedFieldsOf(members map[string]any) metav1.ManagedFieldsEntry {
	text := func(name string) string { return Field[string](&Object{Object: members}, name) }
	entry := metav1.ManagedFieldsEntry{
		Manager:     text("manager"),
		Operation:   metav1.ManagedFieldsOperationType(text("operation")),
		APIVersion:  text("apiVersion"),
		FieldsType:  text("fieldsType"),
		Subresource: text("subresource"),
	}
	if at, err := time.Parse(time.RFC3339, text("time")); err == nil {
		entry.Time = &metav1.Time{Time: at.Local()}
	}

	if fields := members["fieldsV1"]; fields != nil {
		entry.FieldsV1 = metav1.NewFieldsV1(string(Encode(fields)))
	}

	return entry
}

// Without returns the other members of an object, which share their values with it.
func Without(o *Object, members ...string) map[string]any {
	rest := maps.Clone(o.Object)
	for _, member := range members {
		delete(rest, member)
	}
	return rest
}

// Decode reads a JSON object.
func Decode(data []byte) (*Object, error) {
	o := &Object{}
	err := kjson.UnmarshalCaseSensitivePreserveInts(data, &o.Object)
	if err == nil && o.Object == nil {
		err = errors.New("null is no object")
	}
	return o, err
}
