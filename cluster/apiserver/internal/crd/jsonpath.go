package crd

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// jsonPath is the part of JSONPath that columns use. Kubernetes' own is in client-go, which the server does not link.
// Each step returns what it selects of a value.
type jsonPath []func(value any) []any

var pathSteps = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^(?:(\.\*|\.?\[[*:]?\])` + // all
		`|\.((?:\\.|[^.\[\\])+)|\.?\[['"]([^'"]+)['"]\]` + // a member
		`|\.?\[(-?\d+)(:?)\]` + // an item, or those from it on
		`|\[\?\(\s*@([^\s=!<>()]*)\s*(?:([=!]=)\s*("[^"]*"|'[^']*'|[\w.-]+)\s*)?\)\])`) // a filter
})

// parseJSONPath returns, with an error, a path that finds nothing.
func parseJSONPath(text string) (path jsonPath, _ error) {
	for text = strings.TrimSpace(text); text != ""; {
		m := pathSteps().FindStringSubmatch(text)
		if m == nil {
			return jsonPath{func(any) []any { return nil }}, fmt.Errorf("%.80q is not supported", text)
		}

		text = text[len(m[0]):]
		switch {
		case m[1] != "":
			path = append(path, selectAll)
		case m[2]+m[3] != "":
			path = append(path, selectMember(strings.ReplaceAll(m[2]+m[3], `\`, "")))
		case m[4] != "":
			index, _ := strconv.Atoi(m[4]) // what overflows is beyond any list
			path = append(path, selectItems(index, m[5] != ""))
		default:
			inner, err := parseJSONPath(m[6])
			if err != nil {
				return inner, err
			}
			path = append(path, selectMatches(inner, m[7], strings.Trim(m[8], `'"`)))
		}
	}

	return path, nil
}

func (p jsonPath) findFirst(value any) any {
	if len(p) == 0 || value == nil {
		return value
	}
	for _, next := range p[0](value) {
		if found := p[1:].findFirst(next); found != nil {
			return found
		}
	}
	return nil
}

func selectAll(value any) []any {
	items, _ := value.([]any)
	members, _ := value.(map[string]any)
	for _, name := range slices.Sorted(maps.Keys(members)) {
		items = append(items, members[name])
	}
	return items
}

func selectMember(name string) func(any) []any {
	return func(value any) []any {
		members, _ := value.(map[string]any)
		return []any{members[name]}
	}
}

func selectItems(index int, withRest bool) func(any) []any {
	return func(value any) []any {
		items, _ := value.([]any)
		if index >= len(items) || index < -len(items) {
			return nil
		}
		items = items[(index+len(items))%len(items):]
		if withRest {
			return items
		}
		return items[:1]
	}
}

func selectMatches(path jsonPath, operator, operand string) func(any) []any {
	return func(value any) (matches []any) {
		for _, item := range selectAll(value) {
			found := path.findFirst(item)
			if found != nil && (operator == "" || (textOf(found) == operand) == (operator == "==")) {
				matches = append(matches, item)
			}
		}
		return matches
	}
}
