package tooltest

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// change alters one field of an object.
type change struct {
	name    string
	pointer string // the field, as in a JSON patch
	shape   string // the field, with "*" for indexes and for keys that users choose
	value   any    // nil leaves the field out
}

func (c change) patch() []map[string]any {
	switch {
	case c.pointer == "":
		return []map[string]any{}
	case c.name == plainFinalizer.name:
		return []map[string]any{{"op": "add", "path": c.pointer, "value": c.value}}
	case c.value == nil:
		return []map[string]any{{"op": "remove", "path": c.pointer}}
	}
	return []map[string]any{{"op": "replace", "path": c.pointer, "value": c.value}}
}

var (
	unchanged      = change{name: "unchanged", shape: "."}
	plainFinalizer = change{"no domain", "/metadata/finalizers", "metadata.finalizers", []string{"mine"}}

	hasFreeKeys = regexp.MustCompile(
		`\.(labels|annotations|matchLabels|nodeSelector|data|stringData|binaryData|properties|volumeAttributes)$`)
	hasResourceKeys = regexp.MustCompile(`\.(limits|requests|hard|used|capacity|min|max|overhead|podFixed)$`)
	nestedSchemas   = regexp.MustCompile(`(\.properties\.\*|\.items|\.additionalProperties){2,}`)
	quantity        = regexp.MustCompile(`^([0-9]+)([mkMG%]|[KMGT]i)?$`)
	pointerEscapes  = strings.NewReplacer("~", "~0", "/", "~1")
)

// changesOf returns the changes of a value, and of all within it.
func changesOf(value any, pointer, shape string) (all []change) {
	if value == nil || pointer == "/apiVersion" || pointer == "/kind" || pointer == "/metadata/namespace" {
		return nil
	}

	shape = nestedSchemas.ReplaceAllString(shape, ".properties.*")
	if pointer != "" && pointer != "/metadata" {
		others := variantsOf(value, shape)
		others["left out"] = nil
		for _, name := range slices.Sorted(maps.Keys(others)) {
			if fmt.Sprint(others[name]) != fmt.Sprint(value) {
				all = append(all, change{name, pointer, shape[1:], others[name]})
			}
		}
	}

	items, _ := value.([]any)
	for i, item := range items {
		all = append(all, changesOf(item, fmt.Sprint(pointer, "/", i), shape+".*")...)
	}

	members, _ := value.(map[string]any)
	for _, key := range slices.Sorted(maps.Keys(members)) {
		step := key
		if hasFreeKeys.MatchString(shape) {
			step = "*"
		}
		all = append(all, changesOf(members[key], pointer+"/"+pointerEscapes.Replace(key), shape+"."+step)...)
	}

	return all
}

// variantsOf returns what a value may become by mistake, by the name of the mistake.
func variantsOf(value any, shape string) map[string]any {
	switch v := value.(type) {
	case string:
		return variantsOfText(v)
	case int64:
		return map[string]any{"negative": -max(v, 1), "zero": 0, "100 times": 100 * v}
	case bool:
		return map[string]any{"opposite": !v}
	case []any:
		return map[string]any{"empty": []any{}, "item twice": slices.Concat(v, v[:min(len(v), 1)])}
	case map[string]any:
		variants := map[string]any{"empty": map[string]any{}}
		if len(v) > 0 && (hasFreeKeys.MatchString(shape) || hasResourceKeys.MatchString(shape)) {
			variants["space after a key"] = extendFirstKey(v, " ")
			variants["another key"] = extendFirstKey(v, "x")
		}
		return variants
	}

	return map[string]any{}
}

func extendFirstKey(members map[string]any, suffix string) map[string]any {
	key := slices.Sorted(maps.Keys(members))[0]
	changed := maps.Clone(members)
	changed[key+suffix] = members[key]
	delete(changed, key)
	return changed
}

func variantsOfText(text string) map[string]any {
	if parts := quantity.FindStringSubmatch(text); parts != nil {
		return map[string]any{
			"empty":     "",
			"negative":  "-" + text,
			"zero":      "0" + parts[2],
			"100 times": parts[1] + "00" + parts[2],
		}
	}

	first := min(len(text), 1)
	variants := map[string]any{
		"empty":       "",
		"capital":     strings.ToUpper(text[:first]) + text[first:],
		"lower case":  strings.ToLower(text),
		"underscore":  text + "_x",
		"space after": text + " ",
		"long":        text + strings.Repeat("x", 300),
	}
	if strings.HasPrefix(text, "/") {
		variants["relative"] = text[1:]
		variants["parent"] = text + "/../x"
	}

	return variants
}
