package apitest

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// copyObjects returns Config.Objects as manifests.
func copyObjects(values []runtime.Object, scheme *runtime.Scheme) (all []manifest, _ error) {
	for i, value := range values {
		path := fmt.Sprintf("Objects[%d]", i)
		o, err := copyObject(value, scheme)
		if err != nil {
			return nil, &clusterparts.FieldError{Object: "apitest.Config", Path: path, Reason: err.Error()}
		}

		all = append(all, manifest{o, "Config." + path})
	}

	return all, nil
}

// copyObject returns an error whose text follows the name of a field.
func copyObject(value runtime.Object, scheme *runtime.Scheme) (*kube.Object, error) {
	data, err := json.Marshal(value)
	if err != nil {
		return nil, fmt.Errorf("cannot be encoded: %w", err)
	}
	if string(data) == "null" {
		return nil, errors.New("is nil")
	}

	o, err := kube.Decode(data)
	if err != nil {
		return nil, fmt.Errorf("is no object: %w", err)
	}

	if o.GetKind() == "" || o.GetAPIVersion() == "" {
		kind := findKind(value, scheme)
		if kind.Empty() {
			return nil, fmt.Errorf("is a %T; must have apiVersion and kind, or be built in, or be in Scheme", value)
		}
		o.SetGroupVersionKind(kind)
	}

	return o, nil
}

// findKind returns the kind of a Go type, or zero.
func findKind(value runtime.Object, scheme *runtime.Scheme) schema.GroupVersionKind {
	if scheme != nil {
		if kinds, _, err := scheme.ObjectKinds(value); err == nil {
			return kinds[0]
		}
	}

	for _, t := range builtin.NewCatalog() {
		if t.New != nil && reflect.TypeOf(t.New()) == reflect.TypeOf(value) {
			return t.GroupVersionKind
		}
	}

	return schema.GroupVersionKind{}
}
