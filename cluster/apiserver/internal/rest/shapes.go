package rest

import (
	"encoding/binary"
	"maps"
	"slices"
	"strconv"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// knownShapes has the fields that the creator of an object manages, by the object's shape. Finding them takes a fifth
// of a creation, and what a program creates often differs only in its values.
type knownShapes struct {
	mu     sync.Mutex
	fields map[string]map[string]any // an entry of managedFields
}

const (
	maxShapes     = 32
	maxShapeBytes = 8 << 10
)

type knownShapesKey struct{}

// trackCreation is trackFields for a new object of a built-in kind.
func (c *call) trackCreation(o *kube.Object) (*kube.Object, error) {
	shape := string(appendShape(strconv.AppendQuote(make([]byte, 0, 512), c.managerName()), o.Object))
	if c.t.New == nil || len(shape) > maxShapeBytes || kube.Field[any](o, "metadata", "managedFields") != nil {
		return c.trackFields(nil, o)
	}

	memo, _ := c.t.Memo.LoadOrStore(knownShapesKey{}, &knownShapes{fields: map[string]map[string]any{}})
	known := memo.(*knownShapes)
	known.mu.Lock()
	entry := maps.Clone(known.fields[shape])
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
		known.fields[shape], _ = runtime.DeepCopyJSONValue(entries[0]).(map[string]any)
	}

	return o, err
}

// appendShape leaves out the texts, but for those in lists, which may be keys. An empty one may be that of the zero
// value, which nobody manages.
func appendShape(shape []byte, members map[string]any) []byte {
	names := slices.AppendSeq(make([]string, 0, 16), maps.Keys(members))
	slices.Sort(names)
	for _, name := range names {
		shape = append(binary.BigEndian.AppendUint32(shape, uint32(len(name))), name...)
		switch value := members[name].(type) {
		case map[string]any:
			shape = append(appendShape(append(shape, '{'), value), '}')
		case string:
			shape = append(shape, "-+"[min(len(value), 1)])
		default:
			shape = append(shape, kube.Encode(value)...)
		}
	}

	return shape
}
