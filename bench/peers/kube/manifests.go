package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"

	v1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
	"k8s.io/kubernetes/pkg/apis/networking"
	_ "k8s.io/kubernetes/pkg/apis/networking/install" // registers the types with the scheme
	"k8s.io/kubernetes/pkg/apis/networking/validation"
)

var ofType = regexp.MustCompile(`into Go struct field \w*\.(\S+) of type`)

var strict = serializer.NewCodecFactory(legacyscheme.Scheme,
	serializer.EnableStrict).UniversalDecoder(networking.SchemeGroupVersion)

func setDefaults(n *networkingv1.NetworkPolicy) { legacyscheme.Scheme.Default(n) }

// validate returns the fields of a new NetworkPolicy that Kubernetes rejects in strict decoding or validation. A value
// of the wrong type ends it with "!" and that field without list indexes, an unknown type with "!kind".
func validate(manifest []byte) []string {
	found := map[string]bool{}
	o, _, err := strict.Decode(manifest, nil, nil)
	if unknown, is := runtime.AsStrictDecodingError(err); is {
		for _, err := range unknown.Errors() {
			var f interface{ FieldPath() string }
			if !errors.As(err, &f) {
				panic(err)
			}
			found[f.FieldPath()] = true
		}
	} else if err != nil {
		if field := ofType.FindStringSubmatch(err.Error()); field != nil {
			return []string{"!" + field[1]}
		}
		return []string{"!kind"}
	}

	n := o.(*networking.NetworkPolicy)
	if n.Namespace == "" {
		n.Namespace = v1.NamespaceDefault // as kubectl does
	}

	for _, err := range validation.ValidateNetworkPolicy(n, validation.ValidationOptionsForNetworking(n, nil)) {
		found[err.Field] = true
	}

	return slices.Sorted(maps.Keys(found))
}

// manifest encodes a policy, with some absent lists written as empty ones. Both mean the same, and Marshal omits both.
func (d *draw) manifest(n *networkingv1.NetworkPolicy) json.RawMessage {
	text, err := json.Marshal(n)
	if err != nil {
		panic(err)
	}

	empty := func(o object, lists ...string) {
		for _, k := range lists {
			if o[k] == nil && d.chance(25) {
				o[k] = []any{}
			}
		}
	}

	return edit(text, func(doc object) {
		spec := doc["spec"].(object)
		for _, list := range []string{"ingress", "egress"} {
			rules, _ := spec[list].([]any)
			for _, r := range rules {
				empty(r.(object), "ports", map[string]string{"ingress": "from", "egress": "to"}[list])
			}
		}
		empty(spec, "ingress", "egress", "policyTypes")
	})
}

// spoil mutates a manifest in up to three places.
func (d *draw) spoil(manifest json.RawMessage) json.RawMessage {
	return edit(manifest, func(doc object) {
		for range one(d, 0, 1, 1, 1, 2, 3) {
			var all []spot
			spots(&all, doc, "")
			d.change(one(d, all...))
		}
	})
}

func edit(manifest json.RawMessage, change func(object)) json.RawMessage {
	var doc object
	if err := json.Unmarshal(manifest, &doc); err != nil {
		panic(err) // the input always comes from Marshal
	}

	change(doc)
	text, err := json.Marshal(doc)
	if err != nil {
		panic(err)
	}

	return bytes.ReplaceAll(text, []byte(twice), nil)
}

// spot is a field, or an item of a list, which has the list's key.
type spot struct {
	key string
	now any
	in  object // nil: an item
	set func(any)
}

func spots(all *[]spot, v any, key string) {
	switch v := v.(type) {
	case object:
		for _, k := range slices.Sorted(maps.Keys(v)) {
			*all = append(*all, spot{k, v[k], v, func(to any) { v[k] = to }})
			spots(all, v[k], k)
		}
	case []any:
		for i := range v {
			*all = append(*all, spot{key, v[i], nil, func(to any) { v[i] = to }})
			spots(all, v[i], key)
		}
	}
}

// twice is a key suffix that turns the key into a duplicate in the output.
const twice = `\u0000`

func (d *draw) change(p spot) {
	values := values()
	switch n := d.IntN(20); {
	case n == 0:
		p.set(nil)
	case n < 3:
		p.set(one[any](d, "x", "", 5, 80.5, true, []any{}, object{}, []any{nil}))
	case p.in == nil || n < 12:
		of := values[p.key]
		if of == nil { // the value of a label
			of = values["values"]
		}
		of = slices.DeleteFunc(of, func(v any) bool { return shape(v) != shape(p.now) })
		p.set(one(d, append(of, p.now)...))
	case n == 12:
		p.in[p.key+"\x00"] = p.now
	case n < 15:
		delete(p.in, p.key)
	case n < 17:
		delete(p.in, p.key)
		p.in[one(d, p.key+"s", strings.ToUpper(p.key), strings.ToLower(p.key)+"_")] = p.now
	default: // an extra field, which may or may not be valid there
		k := one(d, slices.Sorted(maps.Keys(values))...)
		p.in[k] = one(d, values[k]...)
	}
}

// shape tells lists, objects and the rest apart.
func shape(v any) int {
	switch v.(type) {
	case []any:
		return 1
	case object:
		return 2
	}
	return 0
}

type object = map[string]any

// values generates invalid and barely valid values for each field.
func values() map[string][]any {
	badLabels := []any{
		object{},
		object{"a b": "c"},
		object{"a": "b c"},
		object{"": "a"},
		object{"a/b/c": "", "-": "-"},
		object{"Example.com/a": "A"},
		object{"a": strings.Repeat("a", 64)},
		object{"a": nil},
		object{"a": 1},
	}

	peers := []any{
		object{},
		[]any{},
		[]any{object{}},
		object{"ipBlock": object{"cidr": "10.0.0.0/8"}, "podSelector": object{}},
		object{"ports": []any{object{"port": 80}}},
	}

	cidrs := []any{
		"10.0.0.0/8", "0.0.0.0/0", "::/0", "fd00::/8", "FD00::/8", "fd00:0::/16", "10.0.0.1/8", "fd00::1/64",
		"010.0.0.0/8", "10.0.0.0/08", "::ffff:10.0.0.0/104", "::ffff:10.0.0.0/8", "10.0.0.0", "10.0.0.0/33",
		" 10.0.0.0/8", "10.0/8", "fe80::%1/64", "",
	}

	return map[string][]any{
		"apiVersion":       {"v1", "networking.k8s.io/v1beta1", "networking.k8s.io/V1", ""},
		"kind":             {"networkpolicy", "NetworkPolicies", ""},
		"metadata":         {object{}, object{"name": "p"}, object{"name": "p", "namespace": "default", "annotations": object{"Example.com/A": "b c"}}},
		"name":             {"", "p", "P", "a_b", "a.b", "a..b", "-a", strings.Repeat("a", 253), strings.Repeat("a", 254)},
		"namespace":        {"", "lab", "a.b", "Lab", strings.Repeat("a", 63), strings.Repeat("a", 64)},
		"labels":           badLabels,
		"annotations":      badLabels,
		"matchLabels":      badLabels,
		"spec":             {object{}, object{"podSelector": object{}}, object{"podSelector": nil, "ingress": nil}},
		"podSelector":      {object{}, object{"app": "a"}, object{"matchLabels": object{"app": "a"}}},
		"matchExpressions": {[]any{}, []any{object{}}, []any{object{"key": "app", "operator": "In"}}, []any{object{"key": "app", "operator": "Exists", "values": []any{"a"}}}},
		"key":              {"", "app", "example.com/app", "a/b/c", "-a", "a b", "Example.com/a", strings.Repeat("a", 64)},
		"operator":         {"In", "NotIn", "Exists", "DoesNotExist", "in", "Gt", ""},
		"values":           {"", "b", "a b", "-", strings.Repeat("a", 64), []any{}, []any{""}, []any{"a", "a"}, []any{"a b", "-"}},
		"policyTypes":      {"Ingress", "Egress", "ingress", "", []any{}, []any{"Egress", "Egress"}, []any{"Ingress", "Egress", "Ingress"}, []any{"Ingress", "egress"}},
		"ingress":          {object{}, []any{}, []any{object{}}, []any{object{"from": []any{object{}}}}, []any{object{"to": []any{}}}},
		"egress":           {object{}, []any{}, []any{object{}}, []any{object{"to": []any{object{}}}}, []any{object{"from": []any{}}}},
		"from":             peers,
		"to":               peers,
		"ports":            {object{}, []any{}, []any{object{}}, []any{object{"port": 80, "endPort": 79}}, []any{object{"protocol": "UDP", "endPort": 80}}},
		"protocol":         {"UDP", "SCTP", "tcp", "ICMP", ""},
		"port":             {1, 65535, 0, -1, 65536, 3e9, "80", "web", "Web", "a--b", "a-", "fifteen-letters", "sixteen-letters-", "sixteenletters-a", "0", ""},
		"endPort":          {80, 65535, 0, -1, 65536, 3e9, "90"},
		"ipBlock":          {object{}, object{"cidr": "10.0.0.0/8"}, object{"cidr": "10.0.0.0/8", "except": []any{"10.0.0.0/8", "10.1.0.0/16", "11.0.0.0/16", "fd00::/64", "x"}}, object{"except": []any{"x"}}},
		"cidr":             cidrs,
		"except":           append([]any{[]any{}, []any{""}, []any{"10.0.0.0/32", "10.0.0.1/31"}}, cidrs...),
	}
}
