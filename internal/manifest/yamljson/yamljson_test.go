package yamljson

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

func TestMergesAndDuplicates(t *testing.T) {
	for text, want := range map[string]string{
		"a: &p {x: 1, z: 2}\nb: {<<: *p, z: 3}":                            `{"a":{"x":1,"z":2},"b":{"x":1,"z":3}}`,
		"a: &p {x: 1}\nb: &q {x: 2}\nc: [{<<: [*p, *q]}]":                  `{"a":{"x":1},"b":{"x":2},"c":[{"x":1}]}`,
		"a: &p {x: ~, ~: 1}\nb: *p":                                        "unsupported map key",
		"a: &p {x: 1}\nb: {<<: *p, x: 2}\nc: [{k: 1, k: 2}]":               `line 3: key "k" already set`,
		"a: &p {x: 1}\nb: {<<: *p, x: 2, x: 3}":                            `key "x" already set`,
		"a: 1\na: 2":                                                       `line 2: key "a" already set`,
		"a: &p [*p]":                                                       "contains itself",
		"a: &p {<<: *p}":                                                   "contains itself",
		"a: &p [\"null\", '~', null, !!binary aGk=, {'null': '~'}]\nb: *p": `"b":["null","~",null,"hi",{"null":"~"}]`,
	} {
		data, err := NewConverter()([]byte(text))
		got := fmt.Sprint(string(data), err)
		if !strings.Contains(got, want) || strings.Contains(want, `"k"`) && strings.Contains(got, `"x"`) {
			t.Errorf("%q gives %s, want %s", text, got, want)
		}
	}
}

func TestAliasesAreMeasuredBeforeTheyAreExpanded(t *testing.T) {
	long := strings.Repeat("x", 100_000)
	for name, text := range map[string]string{
		"a string": "[&s " + long + strings.Repeat(", *s", 10_000) + "]",
		"a key":    "[&s " + long + strings.Repeat(", {*s : 1}", 10_000) + "]",
		"binary":   "[&s !!binary " + long + strings.Repeat(", *s", 10_000) + "]",
		"merges":   "[&s {a: " + long + "}" + strings.Repeat(", {<<: *s}", 10_000) + "]",
		"nested":   "[&s " + long + ", &t [" + strings.Repeat("*s, ", 30) + "]" + strings.Repeat(", *t", 30) + "]",
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := NewConverter()([]byte(text))
		runtime.ReadMemStats(&after)
		if used := (after.TotalAlloc - before.TotalAlloc) >> 20; !errors.Is(err, errTooLarge) || used > 40 {
			t.Errorf("%s: %.100v, after %d MiB", name, err, used)
		}
	}
}

func TestDocumentsOfATextShareTheirRoom(t *testing.T) {
	convert, document := NewConverter(), []byte("[&s "+strings.Repeat("x", 10_000)+strings.Repeat(", *s", 100)+"]")
	for i := range 6 {
		if _, err := convert(document); errors.Is(err, errTooLarge) != (i >= 4) {
			t.Errorf("document %d: %v", i, err)
		}
	}
	if _, err := convert([]byte("a: 'x && y *'")); err != nil {
		t.Errorf("a document without aliases: %v", err)
	}
}

// What the strict parser takes is taken.
func FuzzConverter(f *testing.F) {
	f.Add("a: &p {x: 1, z: [2, '3']}\nb: {<<: *p, w: *p}")
	f.Fuzz(func(t *testing.T, text string) {
		got, err := NewConverter()([]byte(text))
		if len(text) > maxDepth || errors.Is(err, errTooLarge) {
			return
		}
		if want, strict := yaml.YAMLToJSONStrict([]byte(text)); strict == nil && err != nil {
			t.Errorf("%s, %v; want %s", got, err, want)
		}
	})
}
