package openapi

import (
	"strings"
	"sync"

	"k8s.io/kube-openapi/pkg/validation/spec"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

type inlineKey struct{}

// Inline returns the schema of a type's objects as a tree without references. Where a schema would contain itself, the
// tree permits any value. Callers must not modify the result. Inline is safe for concurrent use.
func Inline(t *kube.Type) (*spec.Schema, error) {
	build, _ := t.Memo.LoadOrStore(inlineKey{}, sync.OnceValues(func() (*spec.Schema, error) {
		m := newModels(forApply)
		name, err := m.addKind(t)
		if err != nil {
			return nil, err
		}

		return m.inline(m.referTo(name), map[string]*spec.Schema{}), nil
	}))

	return build.(func() (*spec.Schema, error))()
}

// inline shares the trees of the models in done.
func (m *models) inline(s *spec.Schema, done map[string]*spec.Schema) *spec.Schema {
	if name, isReference := strings.CutPrefix(s.Ref.String(), m.pointerTo("")); isReference {
		if done[name] == nil {
			done[name] = &spec.Schema{} // for the references within it
			if model := m.schemas[name]; model != nil {
				done[name] = m.inline(model, done)
			}
		}
		return done[name]
	}

	tree := *s
	tree.Properties = nil
	for name, member := range s.Properties {
		tree.SetProperty(name, *m.inline(&member, done))
	}

	if s.Items != nil && s.Items.Schema != nil {
		tree.Items = &spec.SchemaOrArray{Schema: m.inline(s.Items.Schema, done)}
	}
	if more := s.AdditionalProperties; more != nil && more.Schema != nil {
		tree.AdditionalProperties = &spec.SchemaOrBool{Allows: true, Schema: m.inline(more.Schema, done)}
	}

	return &tree
}
