package pastedyaml_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/internal/pasted/pastedyaml"
)

// hide turns the visible signs of the tests into a no-break space and a zero-width space.
var hide = strings.NewReplacer("_", "\u00a0", "^", "\u200b").Replace

func checkYAML(text string) (checked, parsed error) {
	_, parsed = yaml.YAMLToJSON([]byte(text))
	return pastedyaml.Check([]byte(text), parsed), parsed
}

func TestCausesInYAML(t *testing.T) {
	for text, want := range map[string]string{
		"a:\n\tb: 1":                 "line 2: a tab",
		"a:\r\n  b: 1\r\n\tc: 1":     "line 3: a tab",
		"a: 1\n  \tb: 1":             "line 2: a tab",
		"a: 1 # b\n  \t# c":          "line 2: a tab",
		"a:\n-\tb":                   "line 2: a tab",
		"a: |\n\tb":                  "line 2: a tab",
		"```yaml\na: 1\n```":         "line 1: a Markdown code fence",
		"Try this\n~~~\na: 1":        "line 2: a Markdown code fence",
		"a:\n__b: 1":                 "line 2: a no-break space (U+00A0)",
		"a:\n _b: 1":                 "line 2: a no-break space",
		"a: |\n__echo a b\nc: 1":     "line 2: a no-break space",
		"a:_\n  b: 1":                "line 1: a no-break space",
		"a_: 1":                      "line 1: a no-break space",
		"a: _1":                      "line 1: a no-break space",
		"a: web_":                    "line 1: a no-break space",
		"a: 'web'_":                  "line 1: a no-break space",
		"a:\n  -_b":                  "line 2: a no-break space",
		"a: [b,_c]":                  "line 1: a no-break space",
		"a: 1\n_\nb: 1":              "line 2: a no-break space",
		"a: 1\n---_\nb: 1":           "line 2: a no-break space",
		"{\n__\"a\": 1}":             "line 2: a no-break space",
		"a:\n\u3000b: 1":             "line 2: a Unicode space (U+3000)",
		"a:\n__b:_1\n__c:_2":         "line 2: a no-break space",
		"a:\n  b:_1":                 "line 2: a no-break space",
		"a: 1\n---\nb:\n__c: 1":      "line 4: a no-break space",
		"a:\n\tb:\n\t\tc: 1\n\td: 1": "line 2: a tab",
		"a: {b:_c}":                  "line 1: a no-break space",
		"a:^b\nc: 1":                 "line 1: a zero-width character",
		"a:\n  b: '1'\n _ c: 1":      "line 3: a no-break space",
		"^a: 1":                      "line 1: a zero-width character (U+200B)",
		"na^me: 1":                   "line 1: a zero-width character",
	} {
		if err, _ := checkYAML(hide(text)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q gives %v; want %s", text, err, want)
		}
	}
}

func TestContentIsNotRefused(t *testing.T) {
	for _, text := range []string{
		"\ufeffa: 10_km",
		"a: Note:_it's so_",
		"a: issue_#5",
		"a: x^y",
		"a: \u3000日本語",
		"a:\tb\t# _c:_",
		"first_name: b",
		"a: |-\n  web_",
		`a: "\u00a0b"`,
		"a: ['b_', 'b_ ', '_']",
		`"_a": "\"_"`,
		"a: 'it''s\n  _b: c\n\t```'",
		"a: one\n  _two three\n  \tfour\n  ```",
		"a: &x !!str |\n  _b:_c\n\n  \td\n  ```\ne: *x",
		"a:\n- b: >2\n     x\n    \t_y\n- |\n _z",
		"a: {\n\t\"b\":\t\"_\"\n}",
	} {
		if err, _ := checkYAML(hide(text)); err != nil {
			t.Errorf("%q is refused: %v", text, err)
		}

		err, parsed := checkYAML(hide(text) + "\nz: y: x")
		if parsed == nil || !errors.Is(err, parsed) {
			t.Errorf("%q with another fault gives %v; want %v", text, err, parsed)
		}
	}
}

// No text causes a panic, and any text may stand in a block scalar.
func FuzzCheck(f *testing.F) {
	f.Add(hide("a:\n\t- {b:_'c', ^d: \"\\\n```"))
	f.Fuzz(func(t *testing.T, text string) {
		pastedyaml.Check([]byte(text), errors.ErrUnsupported)

		block := "a: |2\n  " + strings.NewReplacer("\n", "\n  ", "\r", "\n  ").Replace(text)
		if err := pastedyaml.Check([]byte(block), nil); err != nil {
			t.Errorf("%q is refused: %v", block, err)
		}
	})
}
