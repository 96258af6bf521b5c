package table

import (
	"encoding/json"
	"slices"
)

// element describes an element of an array.
type element struct {
	whole    string // as it is stored
	contents string // the part that the table's type knows
	name     string // its member "name", or ""
}

func describeElements(stored, known []any) []element {
	elements := make([]element, len(known))
	for i := range known {
		object, _ := known[i].(map[string]any)
		spelling, _ := knownSpelling(object, "name")
		name, _ := object[spelling].(string)
		elements[i] = element{whole: canonicalJSON(stored[i]), contents: canonicalJSON(known[i]), name: name}
	}
	return elements
}

func canonicalJSON(tree any) string {
	b, _ := json.Marshal(tree) // it was parsed from JSON
	return string(b)
}

// pairElements returns for each element of after its index in before, or -1. doubtful has the elements of before that
// may have become one of after, without a sign of which.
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
func findDoubtfulTwins(before, after []element, earliest []int) (doubtful []int) {
	// other has for each element the next one that looks alike and is stored otherwise.
	other, nextTwin := make([]int, len(before)), map[string]int{}
	for k, e := range slices.Backward(before) {
		twin, hasTwin := nextTwin[e.contents]
		switch {
		case !hasTwin:
			other[k] = len(before)
		case before[twin].whole == e.whole:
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
			doubtful = append(doubtful, first, other[first])
		}
	}
	return doubtful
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
		mayHaveStayed := newNames[""] || newNames[e.name] || e.name == "" && len(newNames) > 0
		if !isPaired[k] && mayHaveStayed {
			doubtful = append(doubtful, k)
		}
	}
	return doubtful
}
