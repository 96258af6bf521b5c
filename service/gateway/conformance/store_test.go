package conformance

import (
	"cmp"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
)

// object is any API object. One that is in the store is immutable.
type object = unstructured.Unstructured

type objectKey struct{ kind, namespace, name string }

func keyOf(o *object) objectKey { return objectKey{o.GetKind(), o.GetNamespace(), o.GetName()} }

func (k objectKey) resource() schema.GroupResource { return schema.GroupResource{Resource: k.kind} }

// store keeps objects as an API server does: with defaults, generations and conflicts between writers. It validates
// nothing.
type store struct {
	kinds   []kind
	changed chan struct{} // holds a token after any change but one of status

	mu       sync.Mutex
	objects  map[objectKey]*object
	revision int
}

func newStore(crds []*object) (*store, error) {
	s := &store{kinds: builtinKinds(), changed: make(chan struct{}, 1), objects: map[objectKey]*object{}}
	for _, crd := range crds {
		s.kinds = append(s.kinds, kindOfCRD(crd))
		if _, err := s.create(crd); err != nil { // the suite reads version and channel from them
			return nil, err
		}
	}
	return s, nil
}

func (s *store) get(key objectKey) (*object, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o := s.objects[key]; o != nil {
		return o, nil
	}
	return nil, apierrors.NewNotFound(key.resource(), key.name)
}

// list returns the objects of these kinds at one instant, by kind, namespace and name.
func (s *store) list(kinds ...string) []*object {
	s.mu.Lock()
	defer s.mu.Unlock()

	var keys []objectKey
	for key := range s.objects {
		if slices.Contains(kinds, key.kind) {
			keys = append(keys, key)
		}
	}

	slices.SortFunc(keys, func(a, b objectKey) int {
		return cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.namespace, b.namespace), cmp.Compare(a.name, b.name))
	})

	objects := make([]*object, len(keys))
	for i, key := range keys {
		objects[i] = s.objects[key]
	}

	return objects
}

// create takes ownership of o.
func (s *store) create(o *object) (*object, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if key := keyOf(o); s.objects[key] != nil {
		return nil, apierrors.NewAlreadyExists(key.resource(), key.name)
	}

	o.SetUID(types.UID("uid-" + strconv.Itoa(s.revision)))
	o.SetGeneration(1)
	o.SetCreationTimestamp(metav1.Now()) // in whole seconds, so that ties of age occur as they do in a cluster
	s.setDefaults(o)
	s.commit(o)
	s.signalChange()
	return o, nil
}

// update replaces all of an object but its status with what change makes of it. The store is locked meanwhile, so that
// a patch does not conflict with a write of status.
func (s *store) update(key objectKey, change func(old *object) (*object, error)) (*object, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	old := s.objects[key]
	if old == nil {
		return nil, apierrors.NewNotFound(key.resource(), key.name)
	}

	o, err := change(old)
	if err != nil {
		return nil, err
	}

	if version := o.GetResourceVersion(); version != "" && version != old.GetResourceVersion() {
		return nil, apierrors.NewConflict(key.resource(), key.name, errors.New("it has changed since it was read"))
	}

	o.SetUID(old.GetUID())
	o.SetGeneration(old.GetGeneration())
	o.SetCreationTimestamp(old.GetCreationTimestamp())
	delete(o.Object, "status")
	if status := old.Object["status"]; status != nil {
		o.Object["status"] = runtime.DeepCopyJSONValue(status)
	}

	s.setDefaults(o)
	isNewGeneration := !reflect.DeepEqual(desiredState(o), desiredState(old))
	if isNewGeneration {
		o.SetGeneration(old.GetGeneration() + 1)
	}

	s.commit(o)
	if isNewGeneration || !maps.Equal(o.GetLabels(), old.GetLabels()) ||
		!maps.Equal(o.GetAnnotations(), old.GetAnnotations()) {
		s.signalChange()
	}

	return o, nil
}

// desiredState is the part of an object whose change starts a generation.
func desiredState(o *object) map[string]any {
	fields := maps.Clone(o.Object)
	for _, name := range []string{"apiVersion", "metadata", "status"} {
		delete(fields, name)
	}
	return fields
}

// setStatus writes the status of an object, unless that has been deleted since it was read. It takes ownership of
// status.
func (s *store) setStatus(of *object, status map[string]any) {
	s.mu.Lock()
	defer s.mu.Unlock()

	old := s.objects[keyOf(of)]
	if old == nil || old.GetUID() != of.GetUID() {
		return
	}

	o := old.DeepCopy()
	o.Object["status"] = status
	s.setDefaults(o)
	if !reflect.DeepEqual(o.Object["status"], old.Object["status"]) {
		s.commit(o)
	}
}

// delete removes an object at once, and with a namespace all that is in it.
func (s *store) delete(key objectKey) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.objects[key] == nil {
		return apierrors.NewNotFound(key.resource(), key.name)
	}

	delete(s.objects, key)
	if key.kind == "Namespace" {
		maps.DeleteFunc(s.objects, func(inner objectKey, _ *object) bool { return inner.namespace == key.name })
	}

	s.signalChange()
	return nil
}

func (s *store) setDefaults(o *object) {
	for _, k := range s.kinds {
		if k.name == o.GetKind() {
			k.setDefaults(o)
		}
	}
}

func (s *store) commit(o *object) {
	s.revision++
	o.SetResourceVersion(strconv.Itoa(s.revision))
	s.objects[keyOf(o)] = o
}

func (s *store) signalChange() {
	select {
	case s.changed <- struct{}{}:
	default:
	}
}

// toObject converts a pointer to one of Kubernetes' Go types.
func toObject(typed any) (*object, error) {
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(typed)
	return &object{Object: fields}, err
}

// fromObject is the inverse of toObject.
func fromObject[T any](o *object) (*T, error) {
	typed := new(T)
	return typed, runtime.DefaultUnstructuredConverter.FromUnstructured(o.Object, typed)
}
