package table

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// unknownMember is a member of the stored JSON that T drops, with the object of the updated value that it belongs in.
type unknownMember struct {
	object map[string]any
	name   string
	value  any
}

// keepUnknownMembers returns updated with the members that stored has and known lacks. known is stored, decoded and
// encoded again. Comparing documents instead of reflecting on T also serves types that have their own JSON methods.
func (t *tableCore) keepUnknownMembers(stored, known, updated []byte) ([]byte, error) {
	switch {
	case bytes.Equal(known, updated):
		return stored, nil
	case bytes.Equal(stored, known):
		return updated, nil
	}

	merged := parseJSONTree(updated)
	members := findUnknownMembers(parseJSONTree(stored), parseJSONTree(known), merged)
	if len(members) == 0 {
		return updated, nil
	}

	want := t.knownPartOf(merged)
	if !t.addIfIgnored(merged, want, members...) {
		// T reads some of them, under a former name perhaps, and they would undo the update.
		for _, m := range members {
			t.addIfIgnored(merged, want, m)
		}
	}

	return json.Marshal(merged)
}

// addIfIgnored adds members to tree, provided that T still reads it as want.
func (t *tableCore) addIfIgnored(tree, want any, members ...unknownMember) bool {
	for _, m := range members {
		m.object[m.name] = m.value
	}

	if reflect.DeepEqual(t.knownPartOf(tree), want) {
		return true
	}

	for _, m := range members {
		delete(m.object, m.name)
	}

	return false
}

// knownPartOf returns what is left of a tree after a round trip through T, or nil if that fails.
func (t *tableCore) knownPartOf(tree any) any {
	b, err := json.Marshal(tree)
	if err != nil {
		return nil
	}

	v, err := t.decodeValue(b)
	if err != nil {
		return nil
	}

	b, err = t.values.encode(v)
	if err != nil {
		return nil
	}

	return parseJSONTree(b)
}

// parseJSONTree keeps numbers exact. It returns nil for what is not JSON.
func parseJSONTree(b []byte) (tree any) {
	d := json.NewDecoder(bytes.NewReader(b))
	d.UseNumber()
	if d.Decode(&tree) != nil {
		return nil
	}
	return tree
}

func findUnknownMembers(stored, known, updated any) (found []unknownMember) {
	switch updated := updated.(type) {
	case map[string]any:
		stored, _ := stored.(map[string]any)
		known, _ := known.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(stored)) {
			spelling, isKnown := knownSpelling(known, name)
			if value, ok := updated[spelling]; ok {
				found = append(found, findUnknownMembers(stored[name], known[spelling], value)...)
			} else if !isKnown {
				found = append(found, unknownMember{updated, name, stored[name]})
			}
		}
	case []any:
		stored, _ := stored.([]any)
		known, _ := known.([]any)
		for i, k := range pairElements(known, updated) {
			if k >= 0 && len(stored) == len(known) {
				found = append(found, findUnknownMembers(stored[k], known[k], updated[i])...)
			}
		}
	}

	return found
}

// knownSpelling looks a name up as encoding/json does: exactly, or else in any case.
func knownSpelling(known map[string]any, name string) (string, bool) {
	if _, ok := known[name]; ok {
		return name, true
	}
	for spelling := range known {
		if strings.EqualFold(spelling, name) {
			return spelling, true
		}
	}
	return name, false
}

// pairElements returns for each element of after its index in before, or -1 if it is new. Elements pair up if they are
// equal, or else have the same "name"; those without a name pair up in their order.
func pairElements(before, after []any) []int {
	pairs, taken := slices.Repeat([]int{-1}, len(after)), make([]bool, len(before))
	for i := range min(len(before), len(after)) { // first, as several elements may be equal
		if reflect.DeepEqual(before[i], after[i]) {
			pairs[i], taken[i] = i, true
		}
	}

	for _, identify := range []func(any) string{canonicalJSON, elementName} {
		free := map[string][]int{}
		for j, element := range before {
			if !taken[j] {
				id := identify(element)
				free[id] = append(free[id], j)
			}
		}

		for i, element := range after {
			if id := identify(element); pairs[i] < 0 && len(free[id]) > 0 {
				pairs[i], free[id] = free[id][0], free[id][1:]
				taken[pairs[i]] = true
			}
		}
	}

	return pairs
}

func canonicalJSON(tree any) string {
	b, _ := json.Marshal(tree) // it was parsed from JSON
	return string(b)
}

func elementName(element any) string {
	object, _ := element.(map[string]any)
	spelling, _ := knownSpelling(object, "name")
	name, _ := object[spelling].(string)
	return name
}
