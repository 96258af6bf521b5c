// Package manifest decodes Kubernetes objects strictly. Unknown, wrongly cased and duplicate fields and values of the
// wrong type are faults. All faults are reported together, each with its field path in Kubernetes' notation.
//
// The target structs give types only to the fields that a part uses. Kubernetes' other fields are declared as [Unread],
// so that a real manifest is accepted and a typo is not.
package manifest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	k8sjson "sigs.k8s.io/json"
)

// Unread is a Kubernetes field that the part does not use. It accepts any JSON value.
type Unread = json.RawMessage

// Decode decodes one JSON object into into, a pointer to a struct with json tags, and returns all structural faults. If
// there are faults, into holds the fields that could be decoded.
//
// A null counts as an absent field. Numbers are not rounded: neither 80.5 nor 8e1 is an integer.
func Decode(data []byte, into any) []Fault {
	if err := requireObject(data); err != nil {
		return []Fault{*err}
	}

	if tree, isTree := into.(*map[string]any); isTree && tree != nil && *tree == nil {
		if decoded, isPlain := decodePlainObject(data); isPlain {
			*tree = decoded
			return nil
		}
	}

	strict, err := k8sjson.UnmarshalStrict(data, into)
	if err == nil && len(strict) == 0 {
		return nil
	}

	if fault := syntaxFault(err); fault != nil {
		return []Fault{*fault}
	}

	// The decoder stops its strict checks at the first value of a wrong type, so a second pass finds all faults.
	faults := findAllFaults(data, into)
	if len(faults) == 0 {
		if err == nil {
			err = strict[0]
		}
		faults = []Fault{{Reason: err.Error()}}
	}

	return faults
}

// DecodeKnown reports whether Decode would find nothing but unknown fields. It saves the second pass that those cost.
func DecodeKnown(data []byte, into any) bool {
	duplicates, err := k8sjson.UnmarshalStrict(data, into, k8sjson.DisallowDuplicateFields)
	return requireObject(data) == nil && err == nil && len(duplicates) == 0
}

func requireObject(data []byte) *Fault {
	if t := bytes.TrimLeft(data, " \t\r\n"); len(t) > 0 && t[0] != '{' {
		return &Fault{Reason: "must be a JSON object"}
	}
	return nil
}

func syntaxFault(err error) *Fault {
	if is, at := k8sjson.SyntaxErrorOffset(err); is {
		return &Fault{Reason: fmt.Sprintf("not JSON: %v (at byte %d)", err, at)}
	}
	return nil
}

// TypeMeta is the API version and kind of an object.
type TypeMeta struct {
	APIVersion string `json:"apiVersion,omitempty"`
	Kind       string `json:"kind,omitempty"`
}

// Kind decodes only the API version and kind of an object.
func Kind(data []byte) (TypeMeta, []Fault) {
	var t TypeMeta
	if err := requireObject(data); err != nil {
		return t, []Fault{*err}
	}

	err := k8sjson.UnmarshalCaseSensitivePreserveInts(data, &t)
	if fault := syntaxFault(err); fault != nil {
		return t, []Fault{*fault}
	}

	if err != nil {
		var m map[string]any
		_ = k8sjson.UnmarshalCaseSensitivePreserveInts(data, &m)
		var in inspector
		in.inspectValue("apiVersion", m["apiVersion"], reflect.TypeFor[string]())
		in.inspectValue("kind", m["kind"], reflect.TypeFor[string]())
		return t, in.faults
	}

	return t, nil
}

// Check compares t with the expected API version and kind. An object with neither passes, because the items of a typed
// list omit both.
func (t TypeMeta) Check(apiVersion, kind string) []Fault {
	var faults Faults
	if t.APIVersion != apiVersion && t != (TypeMeta{}) {
		faults.Addf("apiVersion", "is %q, must be %q", t.APIVersion, apiVersion)
	}
	if t.Kind != kind && t != (TypeMeta{}) {
		faults.Addf("kind", "is %q, must be %q", t.Kind, kind)
	}
	return faults
}

// Meta is Kubernetes' ObjectMeta.
type Meta struct {
	Name              string            `json:"name,omitempty"`
	Namespace         string            `json:"namespace,omitempty"`
	UID               string            `json:"uid,omitempty"`
	Labels            map[string]string `json:"labels,omitempty"`
	Annotations       map[string]string `json:"annotations,omitempty"`
	CreationTimestamp *time.Time        `json:"creationTimestamp,omitempty"`
	DeletionTimestamp *time.Time        `json:"deletionTimestamp,omitempty"`

	GenerateName               Unread `json:"generateName,omitempty"`
	SelfLink                   Unread `json:"selfLink,omitempty"`
	ResourceVersion            Unread `json:"resourceVersion,omitempty"`
	Generation                 Unread `json:"generation,omitempty"`
	DeletionGracePeriodSeconds Unread `json:"deletionGracePeriodSeconds,omitempty"`
	OwnerReferences            Unread `json:"ownerReferences,omitempty"`
	Finalizers                 Unread `json:"finalizers,omitempty"`
	ManagedFields              Unread `json:"managedFields,omitempty"`
}

// Object is one object of a manifest.
type Object struct {
	TypeMeta
	Path string // position in the document: "items[3]"; empty for the whole document
	Data []byte
}

// Objects splits a List, or a typed list such as ServiceList, into its items. Any other document is a single object.
// Items of a typed list may omit their kind. Items without faults are returned even if others have faults.
func Objects(data []byte) ([]Object, []Fault) { return objectsWithin(data, 0) }

// maxListDepth limits how deep Lists may be nested, because each level parses all that it contains again.
const maxListDepth = 16

// objectsWithin is Objects for data that lies within a number of Lists.
func objectsWithin(data []byte, lists int) ([]Object, []Fault) {
	t, faults := Kind(data)
	if faults != nil {
		return nil, faults
	}
	if !strings.HasSuffix(t.Kind, "List") {
		return []Object{{TypeMeta: t, Data: data}}, nil
	}
	if lists == maxListDepth {
		return nil, []Fault{{Reason: fmt.Sprintf("Lists must not be nested more than %d deep", maxListDepth)}}
	}

	var list struct {
		TypeMeta
		Metadata struct {
			SelfLink           Unread `json:"selfLink"`
			ResourceVersion    Unread `json:"resourceVersion"`
			Continue           Unread `json:"continue"`
			RemainingItemCount Unread `json:"remainingItemCount"`
			ShardInfo          Unread `json:"shardInfo"`
		} `json:"metadata"`
		Items []json.RawMessage `json:"items"`
	}

	faults = Decode(data, &list) // faults of the list must not hide faults of its items
	all, itemFaults := listItems(t, list.Items, lists+1)
	return all, append(faults, itemFaults...)
}

// listItems returns the objects in the items of a list of type t. The items lie within a number of Lists.
func listItems[Item ~[]byte](t TypeMeta, items []Item, lists int) (all []Object, faults []Fault) {
	of := strings.TrimSuffix(t.Kind, "List")
	all = slices.Grow(all, len(items))
	for i, item := range items {
		at := fmt.Sprintf("items[%d]", i)
		objects, fs := objectsWithin(item, lists)
		for _, f := range fs {
			faults = append(faults, f.Under(at))
		}

		for _, o := range objects {
			o.Path = at + pathSuffix(o.Path)
			if o.TypeMeta == (TypeMeta{}) && of != "" {
				o.TypeMeta = TypeMeta{t.APIVersion, of}
			}
			all = append(all, o)
		}
	}

	return all, faults
}

// IntOrString is a number or a name, such as a service's target port.
type IntOrString struct {
	Name  string
	Int   int32
	IsInt bool
}

// UnmarshalJSON decodes a 32-bit integer or a string.
func (v *IntOrString) UnmarshalJSON(data []byte) error {
	*v = IntOrString{}
	if len(data) > 0 && data[0] == '"' {
		return json.Unmarshal(data, &v.Name)
	}
	v.IsInt = string(data) != "null"
	if json.Unmarshal(data, &v.Int) != nil {
		return fmt.Errorf("must be a whole number of 32 bits or a string")
	}
	return nil
}

// MarshalJSON writes the number or the string.
func (v IntOrString) MarshalJSON() ([]byte, error) {
	if v.IsInt {
		return json.Marshal(v.Int)
	}
	return json.Marshal(v.Name)
}
