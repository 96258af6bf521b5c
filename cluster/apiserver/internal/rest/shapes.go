package rest

import (
	"encoding/binary"
	"maps"
	"slices"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/structured-merge-diff/v6/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// knownShapes has the fields that the creator of an object manages, by the object's shape. Finding them takes a fifth
// of a creation, and what a program creates often differs only in its values.
type knownShapes struct {
	schema *schema.Schema
	root   schema.TypeRef

	mu     sync.Mutex
	fields map[string]map[string]any // an entry of managedFields
}

const (
	maxShapes     = 32
	maxShapeBytes = 16 << 10
)

type knownShapesKey struct{}

// findShapes returns nil for a type whose shapes are not remembered.
func findShapes(t *kube.Type) *knownShapes {
	if known, isKnown := t.Memo.Load(knownShapesKey{}); isKnown {
		return known.(*knownShapes)
	}
	if t.New == nil || t.Structure == nil {
		return nil
	}

	structure, err := t.Structure()
	if err != nil {
		return nil // trackFields reports it
	}

	empty, err := structure.ObjectToTyped(t.Empty())
	if err != nil {
		return nil
	}

	fresh := &knownShapes{schema: empty.Schema(), root: empty.TypeRef(), fields: map[string]map[string]any{}}
	known, _ := t.Memo.LoadOrStore(knownShapesKey{}, fresh)
	return known.(*knownShapes)
}

// trackCreation is trackFields for a new object of a built-in kind.
func (c *call) trackCreation(o *kube.Object) (*kube.Object, error) {
	known := findShapes(c.t)
	if known == nil || kube.Field[any](o, "metadata", "managedFields") != nil {
		return c.trackFields(nil, o)
	}

	shape := known.appendShape(appendText(make([]byte, 0, 2048), c.managerName()), o.Object, known.root)
	if len(shape) > maxShapeBytes {
		return c.trackFields(nil, o)
	}

	known.mu.Lock()
	entry := maps.Clone(known.fields[string(shape)])
	known.mu.Unlock()

	if entry != nil {
		entry["time"] = metav1.Now().ToUnstructured()
		// Its set of fields is shared, and nobody edits that in place.
		kube.Field[map[string]any](o, "metadata")["managedFields"] = []any{entry}
		return o, nil
	}

	o, err := c.trackFields(nil, o)
	if entries := kube.Field[[]any](o, "metadata", "managedFields"); len(entries) == 1 {
		known.mu.Lock()
		defer known.mu.Unlock()
		if len(known.fields) == maxShapes {
			clear(known.fields)
		}
		known.fields[string(shape)], _ = runtime.DeepCopyJSONValue(entries[0]).(map[string]any)
	}

	return o, err
}

// appendShape appends what decides on the managed fields of a value: the names of its members, the keys of its lists,
// and whether each other value is zero. Nobody manages a value that the kind's empty object has too.
func (k *knownShapes) appendShape(shape []byte, value any, of schema.TypeRef) []byte {
	switch v := value.(type) {
	case map[string]any:
		if atom, _ := k.schema.Resolve(of); atom.Map != nil {
			return k.appendMembers(shape, v, atom.Map)
		}
	case []any:
		if atom, _ := k.schema.Resolve(of); atom.List != nil {
			return k.appendItems(shape, v, atom.List)
		}
	case string:
		if v != "" && v != "0" { // the second is the zero of a quantity
			return append(shape, 's')
		}
	case int64:
		if v != 0 {
			return append(shape, 'n')
		}
	}

	return appendValue(shape, value)
}

func (k *knownShapes) appendMembers(shape []byte, members map[string]any, of *schema.Map) []byte {
	names := make([]string, 0, 16)
	for name := range members {
		names = append(names, name)
	}
	slices.Sort(names)

	shape = append(shape, '{')
	for _, name := range names {
		memberType := of.ElementType
		if field, isField := of.FindField(name); isField {
			memberType = field.Type
		}
		shape = k.appendShape(appendText(shape, name), members[name], memberType)
	}

	return append(shape, '}')
}

func (k *knownShapes) appendItems(shape []byte, items []any, of *schema.List) []byte {
	if of.ElementRelationship != schema.Associative { // the list is managed as a whole
		return append(shape, "-+"[min(len(items), 1)])
	}

	shape = append(shape, '[')
	for _, item := range items {
		members, isObject := item.(map[string]any)
		if !isObject || len(of.Keys) == 0 {
			shape = appendValue(shape, item)
			continue
		}

		for _, key := range of.Keys {
			shape = appendValue(shape, members[key])
		}
		shape = k.appendShape(shape, item, of.ElementType)
	}

	return append(shape, ']')
}

func appendValue(shape []byte, value any) []byte {
	if text, isText := value.(string); isText {
		return appendText(shape, text)
	}
	return append(append(append(shape, '='), kube.Encode(value)...), '\n')
}

func appendText(shape []byte, text string) []byte {
	return append(binary.AppendUvarint(append(shape, '"'), uint64(len(text))), text...)
}
