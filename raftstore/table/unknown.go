package table

import (
	"bytes"
	"encoding/json"
	"fmt"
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
	members, err := findUnknownMembers(parseJSONTree(stored), parseJSONTree(known), merged)
	if err != nil || len(members) == 0 {
		return updated, err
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

func findUnknownMembers(stored, known, updated any) ([]unknownMember, error) {
	switch updated := updated.(type) {
	case map[string]any:
		stored, _ := stored.(map[string]any)
		known, _ := known.(map[string]any)
		return findInObject(stored, known, updated)
	case []any:
		stored, _ := stored.([]any)
		known, _ := known.([]any)
		return findInArray(stored, known, updated)
	}
	return nil, nil
}

func findInObject(stored, known, updated map[string]any) (found []unknownMember, _ error) {
	for _, name := range slices.Sorted(maps.Keys(stored)) {
		spelling, isKnown := knownSpelling(known, name)
		if value, ok := updated[spelling]; ok {
			inner, err := findUnknownMembers(stored[name], known[spelling], value)
			if err != nil {
				return nil, fmt.Errorf("%.80q: %w", name, err)
			}
			found = append(found, inner...)
		} else if !isKnown {
			found = append(found, unknownMember{updated, name, stored[name]})
		}
	}
	return found, nil
}

func findInArray(stored, known, updated []any) (found []unknownMember, _ error) {
	if len(stored) != len(known) || reflect.DeepEqual(stored, known) {
		return nil, nil
	}

	pairs, doubtful := pairElements(describeElements(stored, known), describeElements(updated, updated))
	for _, k := range doubtful {
		if own, _ := findUnknownMembers(stored[k], known[k], known[k]); len(own) > 0 { // nothing differs, so no error
			return nil, ErrAmbiguousElements
		}
	}

	for i, k := range pairs {
		if k < 0 {
			continue
		}
		inner, err := findUnknownMembers(stored[k], known[k], updated[i])
		if err != nil {
			return nil, err
		}
		found = append(found, inner...)
	}
	return found, nil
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
