package kube

import (
	"errors"
	"reflect"

	apimeta "k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	kjson "sigs.k8s.io/json"
)

// TypeOf returns the type of one of Kubernetes' Go values, without a way to serve it. setDefaults may be nil.
func TypeOf(version schema.GroupVersion, zero runtime.Object, setDefaults func(runtime.Object)) *Type {
	kind := version.WithKind(reflect.TypeOf(zero).Elem().Name())
	plural, singular := apimeta.UnsafeGuessKindToResource(kind)
	return &Type{
		GroupVersionKind: kind, Plural: plural.Resource, Singular: singular.Resource, ListKind: kind.Kind + "List",
		New: zero.DeepCopyObject, Subresources: map[string]*Subresource{}, SetDefaults: setDefaults,
		Normalize: func(o *Object) ([]string, error) {
			value := zero.DeepCopyObject()
			unknown, err := DecodeStrictly(Encode(o.Object), value)
			if err != nil {
				return nil, err
			}
			if setDefaults != nil {
				setDefaults(value)
			}

			o.Object, err = ToMembers(value)
			return unknown, err
		},
	}
}

// DecodeStrictly returns the paths of unknown fields. Unlike a conversion from an Object, it names a field of the wrong
// type, and refuses a number that overflows.
func DecodeStrictly(data []byte, into any) (unknown []string, _ error) {
	faults, err := kjson.UnmarshalStrict(data, into, kjson.DisallowUnknownFields)
	for _, fault := range faults {
		if f, ok := errors.AsType[kjson.FieldError](fault); ok {
			unknown = append(unknown, f.FieldPath())
		}
	}
	return unknown, err
}

// The version of Kubernetes whose API is served. Charts compare it, so it is no pre-release.
const (
	Minor   = "37"
	Release = "v1." + Minor + ".0+clusterparts"
)
