package openapi

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/kube-openapi/pkg/validation/spec"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

const keepsUnknownExtension = "x-kubernetes-preserve-unknown-fields"

// addCustom returns the name of the model. A type without a Schema has any fields.
func (m *models) addCustom(t *kube.Type) (string, error) {
	s := typed("object", "")
	if len(t.Schema) == 0 {
		s.AddExtension(keepsUnknownExtension, true)
	} else if err := json.Unmarshal(t.Schema, s); err != nil {
		return "", fmt.Errorf("openapi: the schema of %s: %w", t.GroupResource(), err)
	}

	if m.dialect == forV2 && s.Extensions[keepsUnknownExtension] == true {
		s = typed("object", "")
	} else {
		m.adaptSchema(s, true)
	}

	name := modelName(t.GroupVersion().String(), t.Kind)
	m.schemas[name] = s
	return name, nil
}

// adaptSchema gives each resource in a schema its apiVersion, kind and metadata.
func (m *models) adaptSchema(s *spec.Schema, isRoot bool) {
	if isRoot || s.Extensions["x-kubernetes-embedded-resource"] == true {
		m.addMembers(s, reflect.TypeFor[metav1.PartialObjectMetadata]())
	}
	if m.dialect == forV2 {
		reduceToV2(s)
	}

	for name, member := range s.Properties {
		m.adaptSchema(&member, false)
		s.Properties[name] = member
	}

	if s.Items != nil && s.Items.Schema != nil {
		m.adaptSchema(s.Items.Schema, false)
	}
	if s.AdditionalProperties != nil && s.AdditionalProperties.Schema != nil {
		m.adaptSchema(s.AdditionalProperties.Schema, false)
	}
}

// reduceToV2 drops what v2 cannot say. Clients validate with the rest, so it must permit all that the whole does.
func reduceToV2(s *spec.Schema) {
	s.AllOf = nil
	s.AnyOf = nil
	s.OneOf = nil
	s.Not = nil
	s.Default = nil
	s.ExternalDocs = nil
	s.ExtraProps = nil

	s.ID = ""
	s.Schema = ""
	s.Required = slices.DeleteFunc(s.Required, func(name string) bool {
		return s.Properties[name].Nullable || s.Properties[name].Default != nil
	})

	if s.Nullable || s.Extensions[keepsUnknownExtension] == true {
		s.Nullable = false
		s.Type = nil
		s.Items = nil
		s.Properties = nil
	}
}
