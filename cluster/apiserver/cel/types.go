package cel

import (
	"strings"

	"github.com/google/cel-go/common/types"
	declared "k8s.io/apiserver/pkg/cel"
	"k8s.io/kube-openapi/pkg/validation/spec"
)

// unbounded is the size of lists and maps. Only the rules of custom resources have their cost estimated.
const unbounded = -1

// members are the fields of an object type. A key may have several names, with spaces between them.
type members map[string]*declared.DeclType

// newType returns a type that gets its name from its place: see MaybeAssignTypeName.
func (m members) newType() *declared.DeclType {
	fields := map[string]*declared.DeclField{}
	for names, t := range m {
		for name := range strings.FieldsSeq(names) {
			if escaped, isUsable := declared.Escape(name); isUsable {
				fields[escaped] = declared.NewDeclField(escaped, t, false, nil, nil)
			}
		}
	}

	return declared.NewObjectType("object", fields)
}

func listOf(item *declared.DeclType) *declared.DeclType { return declared.NewListType(item, unbounded) }

func mapOf(value *declared.DeclType) *declared.DeclType {
	return declared.NewMapType(declared.StringType, value, unbounded)
}

func requestType() *declared.DeclType {
	text := declared.StringType
	user := members{"username uid": text, "groups": listOf(text), "extra": mapOf(listOf(text))}
	return members{
		"operation name namespace subResource requestSubResource": text,

		"kind requestKind":         members{"group version kind": text}.newType(),
		"resource requestResource": members{"group version resource": text}.newType(),
		"userInfo":                 user.newType(),
		"dryRun":                   declared.BoolType,
		"options":                  declared.DynType,
	}.newType().MaybeAssignTypeName("kubernetes.AdmissionRequest")
}

func namespaceType() *declared.DeclType {
	text := declared.StringType
	condition := members{"type status reason message": text, "lastTransitionTime": declared.DynType}
	metadata := members{
		"name generateName namespace uid resourceVersion": text,

		"labels annotations":                    mapOf(text),
		"finalizers":                            listOf(text),
		"creationTimestamp deletionTimestamp":   declared.DynType,
		"generation deletionGracePeriodSeconds": declared.IntType,
	}

	return members{
		"metadata": metadata.newType(),
		"spec":     members{"finalizers": listOf(text)}.newType(),
		"status":   members{"phase": text, "conditions": listOf(condition.newType())}.newType(),
	}.newType().MaybeAssignTypeName("kubernetes.Namespace")
}

// typeOfSchema returns the type that a value with a schema has as decoded JSON. So a time is a string.
func typeOfSchema(s *spec.Schema) *declared.DeclType {
	if s == nil || len(s.Type) != 1 || s.Format == "int-or-string" ||
		s.Extensions["x-kubernetes-preserve-unknown-fields"] == true {
		return declared.DynType
	}

	switch s.Type[0] {
	case "string":
		return declared.StringType
	case "integer":
		return declared.IntType
	case "boolean":
		return declared.BoolType
	case "array":
		if s.Items != nil {
			return listOf(typeOfSchema(s.Items.Schema))
		}
	case "object":
		return typeOfObject(s)
	}

	return declared.DynType // a number is an int or a double
}

func typeOfObject(s *spec.Schema) *declared.DeclType {
	if s.AdditionalProperties != nil {
		return mapOf(typeOfSchema(s.AdditionalProperties.Schema))
	}
	if len(s.Properties) == 0 {
		return declared.DynType
	}

	all := members{}
	for name, member := range s.Properties {
		all[name] = typeOfSchema(&member)
	}

	return all.newType()
}

var scalarTypes = map[types.Kind]*declared.DeclType{
	types.BoolKind:      declared.BoolType,
	types.BytesKind:     declared.BytesType,
	types.DoubleKind:    declared.DoubleType,
	types.DurationKind:  declared.DurationType,
	types.IntKind:       declared.IntType,
	types.StringKind:    declared.StringType,
	types.TimestampKind: declared.TimestampType,
	types.UintKind:      declared.UintType,
}

// typeOfVariable keeps no more of an expression's type than Kubernetes does, so that the same policies compile.
func typeOfVariable(t *types.Type) *declared.DeclType {
	switch parameters := t.Parameters(); {
	case scalarTypes[t.Kind()] != nil:
		return scalarTypes[t.Kind()]
	case t.Kind() == types.ListKind:
		return listOf(typeOfVariable(parameters[0]))
	case t.Kind() == types.MapKind:
		return declared.NewMapType(typeOfVariable(parameters[0]), typeOfVariable(parameters[1]), unbounded)
	}

	return declared.DynType
}
