package table

import (
	"maps"
	"reflect"
	"slices"
	"strconv"
)

// omissionFinder finds the members of a stored document that T reads and does not write, as with omitempty. They are
// missing after a round trip just as unknown members are, but nothing is lost without them.
type omissionFinder struct {
	table         *tableCore
	stored, known any // the whole documents

	// Each question costs round trips of the whole document, so the elements of an array share the answers.
	isKept    map[string]bool // by path, without indexes
	isOmitted map[string]bool // by path and value
}

// dropOmittedMembers deletes from stored the members that T knows and omits.
func (t *tableCore) dropOmittedMembers(stored, known any) {
	f := omissionFinder{t, stored, known, map[string]bool{}, map[string]bool{}}
	f.dropBelow("", stored, known)
}

func (f *omissionFinder) dropBelow(path string, stored, known any) {
	switch stored := stored.(type) {
	case map[string]any:
		known, _ := known.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(stored)) {
			spelling, isKnown := knownSpelling(known, name)
			memberPath := path + strconv.Quote(name)
			f.dropBelow(memberPath, stored[name], known[spelling])
			if !isKnown && f.omits(memberPath, stored, name) {
				delete(stored, name)
			}
		}
	case []any:
		known, _ := known.([]any)
		for i := range min(len(stored), len(known)) {
			f.dropBelow(path+"[]", stored[i], known[i])
		}
	}
}

// omits reports whether T reads a member of an object, and reads the same without it.
func (f *omissionFinder) omits(path string, object map[string]any, name string) bool {
	value := object[name]
	if f.isKept[path] || mayHaveMembers(value) {
		return false
	}

	question := path + ":" + canonicalJSON(value)
	if f.isOmitted[question] {
		return true
	}

	// If T has a field for the member, another value either changes the field or fails to decode.
	object[name] = value != true
	isRead := !f.readsAsBefore()

	delete(object, name)
	isOmitted := isRead && f.readsAsBefore()
	object[name] = value

	f.isOmitted[question], f.isKept[path] = isOmitted, !isOmitted
	return isOmitted
}

func (f *omissionFinder) readsAsBefore() bool {
	return reflect.DeepEqual(f.table.knownPartOf(f.stored), f.known)
}

// mayHaveMembers reports whether unknown members can be inside a value.
func mayHaveMembers(value any) bool {
	switch value := value.(type) {
	case map[string]any:
		return len(value) > 0
	case []any:
		return slices.ContainsFunc(value, mayHaveMembers)
	}
	return false
}
