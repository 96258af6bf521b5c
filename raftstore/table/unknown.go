package table

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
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

	storedTree, knownTree, merged := parseJSONTree(stored), parseJSONTree(known), parseJSONTree(updated)
	members, err := findUnknownMembers(storedTree, knownTree, merged)
	if err != nil {
		// The doubt may be about members that T knows. It takes further round trips to tell, so that comes second.
		t.dropOmittedMembers(storedTree, knownTree)
		members, err = findUnknownMembers(storedTree, knownTree, merged)
	}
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

	before, after := describeElements(stored, known), describeElements(updated, updated)
	pairs, doubtful := pairElements(before, after)
	shared, isShared := sharedUnknownPart(before, doubtful)
	if !isShared {
		return nil, ErrAmbiguousElements
	}

	if shared != "" && !pairEdited(before, after, pairs, doubtful) {
		return nil, ErrAmbiguousElements
	}

	for i, k := range pairs {
		if k < 0 {
			continue
		}
		inner, err := findUnknownMembers(stored[k], known[k], updated[i])
		if err != nil {
			return nil, err
		}

		// The element may have been any of the doubtful ones, whose own arrays differ. So it must get all they share.
		_, isDoubtful := slices.BinarySearch(doubtful, k)
		if isDoubtful && unknownPartWith(updated[i], inner) != shared {
			return nil, ErrAmbiguousElements
		}
		found = append(found, inner...)
	}
	return found, nil
}

// describeUnknownPart returns "" if stored has no unknown members. Otherwise two results are equal if the values have
// the same unknown members in the same places. The length of an array whose elements all have the same does not count.
func describeUnknownPart(stored, known any) string {
	switch stored := stored.(type) {
	case map[string]any:
		if known, ok := known.(map[string]any); ok {
			return describeUnknownInObject(stored, known)
		}
	case []any:
		if known, ok := known.([]any); ok && len(known) == len(stored) {
			return describeUnknownInArray(stored, known)
		}
	}
	return ""
}

func describeUnknownInObject(stored, known map[string]any) string {
	var parts []string
	for name, value := range stored {
		spelling, isKnown := knownSpelling(known, name)
		if !isKnown {
			parts = append(parts, strconv.Quote(name)+":"+canonicalJSON(value))
		} else if inner := describeUnknownPart(value, known[spelling]); inner != "" {
			parts = append(parts, strconv.Quote(spelling)+":"+inner)
		}
	}
	if len(parts) == 0 {
		return ""
	}

	slices.Sort(parts)
	return "{" + strings.Join(parts, ",") + "}"
}

func describeUnknownInArray(stored, known []any) string {
	parts := make([]string, len(stored))
	for i := range stored {
		parts[i] = describeUnknownPart(stored[i], known[i])
	}

	switch {
	case slices.ContainsFunc(parts, func(part string) bool { return part != parts[0] }):
		return "[" + strings.Join(parts, ",") + "] of " + canonicalJSON(known)
	case len(parts) == 0 || parts[0] == "":
		return ""
	}
	return "each " + parts[0]
}

// unknownPartWith describes the unknown part that updated would have with the members, which belong inside it.
func unknownPartWith(updated any, members []unknownMember) string {
	known := parseJSONTree([]byte(canonicalJSON(updated)))
	for _, m := range members {
		m.object[m.name] = m.value
		defer delete(m.object, m.name)
	}
	return describeUnknownPart(updated, known)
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
