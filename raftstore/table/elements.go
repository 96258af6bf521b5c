package table

import (
	"encoding/json"
	"slices"
)

// element describes an element of an array.
type element struct {
	unknown  string // the part that the table's type does not know: see describeUnknownPart
	contents string // the part that the table's type knows
	name     string // its member "name", or ""
}

func describeElements(stored, known []any) []element {
	elements := make([]element, len(known))
	for i := range known {
		object, _ := known[i].(map[string]any)
		spelling, _ := knownSpelling(object, "name")
		name, _ := object[spelling].(string)
		elements[i] = element{
			unknown:  describeUnknownPart(stored[i], known[i]),
			contents: canonicalJSON(known[i]),
			name:     name,
		}
	}
	return elements
}

func canonicalJSON(tree any) string {
	b, _ := json.Marshal(tree) // it was parsed from JSON
	return string(b)
}

// pairElements returns for each element of after its index in before, or -1. doubtful has the elements of before that
// may have become one of after, without a sign of which, in ascending order.
func pairElements(before, after []element) (pairs, doubtful []int) {
	if pairs, ok := pairByPlace(before, after); ok {
		return pairs, nil
	}

	if kept, ok := findSubsequence(after, before); ok { // elements were only removed
		return kept, findDoubtfulTwins(before, after, kept)
	}

	pairs = slices.Repeat([]int{-1}, len(after))
	if places, ok := findSubsequence(before, after); ok { // elements were only added
		for k, i := range places {
			pairs[i] = k
		}
		return pairs, nil
	}

	pairByIdentity(before, after, pairs)
	return pairs, findDoubtfulLeftovers(before, after, pairs)
}

// pairByPlace is for an array that has kept its length, and differs in at most one place.
func pairByPlace(before, after []element) (pairs []int, ok bool) {
	if len(before) != len(after) {
		return nil, false
	}

	differences := 0
	for i := range before {
		pairs = append(pairs, i)
		if before[i].contents != after[i].contents {
			differences++
		}
		if before[i].name != after[i].name && before[i].name != "" && after[i].name != "" { // it was replaced
			pairs[i] = -1
		}
	}
	return pairs, differences <= 1
}

// findSubsequence returns the earliest places in all at which the elements of part follow each other.
func findSubsequence(part, all []element) (places []int, ok bool) {
	for i := range all {
		if len(places) < len(part) && all[i].contents == part[len(places)].contents {
			places = append(places, i)
		}
	}
	return places, len(places) == len(part)
}

// findDoubtfulTwins is for a removal, after which an element may be any twin from its earliest to its latest place.
// It returns two such twins whose unknown members differ, if there are any.
func findDoubtfulTwins(before, after []element, earliest []int) []int {
	// other has for each element the next one that looks alike and has other unknown members.
	other, nextTwin := make([]int, len(before)), map[string]int{}
	for k, e := range slices.Backward(before) {
		twin, hasTwin := nextTwin[e.contents]
		switch {
		case !hasTwin:
			other[k] = len(before)
		case before[twin].unknown == e.unknown:
			other[k] = other[twin]
		default:
			other[k] = twin
		}
		nextTwin[e.contents] = k
	}

	latest := len(before)
	for i, first := range slices.Backward(earliest) {
		latest--
		for before[latest].contents != after[i].contents {
			latest--
		}
		if other[first] <= latest {
			return []int{first, other[first]}
		}
	}
	return nil
}

// pairByIdentity pairs the elements whose contents are as frequent after as before, and those with a unique name.
func pairByIdentity(before, after []element, pairs []int) {
	contents := func(e element) string { return e.contents }
	was := groupElements(before, contents)
	for id, places := range groupElements(after, contents) {
		if len(was[id]) == len(places) {
			for n, i := range places {
				pairs[i] = was[id][n]
			}
		}
	}

	name := func(e element) string { return e.name }
	was = groupElements(before, name)
	for id, places := range groupElements(after, name) {
		if id != "" && len(places) == 1 && len(was[id]) == 1 {
			pairs[places[0]] = was[id][0]
		}
	}
}

func groupElements(elements []element, identify func(element) string) map[string][]int {
	groups := map[string][]int{}
	for i, e := range elements {
		groups[identify(e)] = append(groups[identify(e)], i)
	}
	return groups
}

// findDoubtfulLeftovers takes an unpaired element for removed only if each new element has another name.
func findDoubtfulLeftovers(before, after []element, pairs []int) (doubtful []int) {
	isPaired, newNames := make([]bool, len(before)), map[string]bool{}
	for i, k := range pairs {
		if k >= 0 {
			isPaired[k] = true
		} else {
			newNames[after[i].name] = true
		}
	}

	for k, e := range before {
		if !isPaired[k] && e.mayBeAmong(newNames) {
			doubtful = append(doubtful, k)
		}
	}
	return doubtful
}

// mayBeAmong reports whether e may be another version of an element with one of the names.
func (e element) mayBeAmong(names map[string]bool) bool {
	return names[""] || names[e.name] || e.name == "" && len(names) > 0
}

// sharedUnknownPart returns the unknown part of the doubtful elements, if they all have the same.
func sharedUnknownPart(before []element, doubtful []int) (part string, isShared bool) {
	for _, k := range doubtful {
		part = before[k].unknown
		if part != before[doubtful[0]].unknown {
			return "", false
		}
	}
	return part, true
}

// pairEdited pairs each element of after that may be a doubtful one with one of the same name, or none, that stood
// between the same paired elements. It reports false if there is no such element, or if paired elements have moved.
// Then an edited element cannot be told from a new one, which must get no members.
func pairEdited(before, after []element, pairs, doubtful []int) bool {
	isPaired, doubtfulNames := make([]bool, len(before)), map[string]bool{}
	for _, k := range pairs {
		if k >= 0 {
			isPaired[k] = true
		}
	}
	for _, k := range doubtful {
		doubtfulNames[before[k].name] = true
	}

	next := 0 // the first element of before that is not passed yet
	for i, e := range after {
		if pairs[i] < 0 && !e.mayBeAmong(doubtfulNames) {
			continue
		}

		for ; pairs[i] < 0 && next < len(before) && !isPaired[next]; next++ {
			if before[next].name == e.name {
				pairs[i] = next
				break
			}
		}
		if pairs[i] < next {
			return false
		}
		next = pairs[i] + 1
	}
	return true
}
