package crd

import (
	"encoding/json"
	"reflect"
	"testing"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// FuzzSchema checks that no schema or object causes a panic, and that what is stored reads back the same.
func FuzzSchema(f *testing.F) {
	f.Add(`{"type":"integer","default":2,"multipleOf":2,"format":"int32"}`, `null`)
	f.Add(`{"x-kubernetes-int-or-string":true,"anyOf":[{"type":"integer"},{"type":"string"}],"pattern":"^a"}`, `[]`)
	f.Add(
		`{"type":"object","additionalProperties":{"type":"string","format":"date","nullable":true,"enum":["a",null]}}`,
		`{"a":null,"b":"c"}`,
	)
	f.Add(`{"type":"object","x-kubernetes-embedded-resource":true,"x-kubernetes-preserve-unknown-fields":true}`,
		`{"kind":1,"metadata":{"a":1}}`)
	f.Add(`{"type":"array","x-kubernetes-list-type":"map","x-kubernetes-list-map-keys":["a"],"items":{"type":"object","default":{},
		"properties":{"a":{"type":"number","default":1}}}}`, `[null,{"a":{}},{"a":1.5,"b":2}]`)

	f.Fuzz(func(t *testing.T, specSchema, spec string) {
		var written apiextensionsv1.CustomResourceValidation
		o, err := kube.Decode([]byte(`{"spec":` + spec + `}`))
		if err != nil || json.Unmarshal(
			[]byte(`{"openAPIV3Schema":{"type":"object","properties":{"spec":`+specSchema+`}}}`), &written,
		) != nil {
			return
		}

		check := &definitionCheck{def: &definition{}}
		check.checkSchema(&written, nil)
		if len(check.errs) > 0 {
			return
		}

		s, _ := compileSchema(&written, nil)
		old := o.DeepCopy()
		if _, err := s.normalizeObject(o); err != nil {
			return
		}

		s.validateChange(t.Context(), &kube.Change{Type: &kube.Type{}, Old: old, New: o})
		s.validateChange(t.Context(), &kube.Change{Type: &kube.Type{}, New: o})
		read := o.DeepCopy()
		s.pruneAndDefault(read)
		if !s.hasEmbedded && !reflect.DeepEqual(read, o) {
			t.Errorf("%v is read as %v", o, read)
		}
	})
}
