// Package pastedyaml is package pasted for YAML. It is a package of its own, so that other readers do not link the
// parser.
package pastedyaml

import (
	"bytes"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v2"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/pasted"
)

// Check takes the result of parsing a text, which may have several documents. To an error it adds the first line with
// a fence, an indenting tab or an invisible character.
//
// A text that parses can be spoilt too: YAML takes a no-break space for a letter, so a key that is indented with such
// spaces is another key in another place. Check rejects such a key, and a value that is one padded word, unless they
// are in quotes or in a block.
func Check(data []byte, parseErr error) error {
	data, err := manifest.DecodeText(data)
	switch {
	case err != nil:
		return parseErr
	case parseErr != nil:
		return addSuspectLine(string(data), parseErr)
	case bytes.ContainsFunc(data, pasted.IsInvisible):
		return checkScalars(string(data))
	}
	return nil
}

var tabIndentation = regexp.MustCompile(`^[ -]*\t`)

// addSuspectLine keeps the parser's error, since the line may be a harmless part of a value.
func addSuspectLine(text string, parseErr error) error {
	for i, line := range strings.Split(text, "\n") {
		cause := pasted.Describe(line)
		if tabIndentation.MatchString(line) {
			cause = "a tab in the indentation; YAML allows only spaces there"
		}
		if cause != "" {
			return fmt.Errorf("%w (the cause may be in line %d: %s)", parseErr, i+1, cause)
		}
	}
	return parseErr
}

// In these patterns, _ is an invisible character, and \w is any visible ASCII character: other scripts have their own
// uses for the invisible ones.
var (
	// A key that is indented, padded or split, or that has swallowed its dash or its value.
	spoiltKey = compile(`^(_.*|\w+\p{Cf}.*|\w+ *_+|(-|\w+:)_.*)$`)
	// A single word that is padded, or that has swallowed its dash or its key.
	spoiltValue = compile(`^(_+\w+|\w+_+|(-|\w+:)_\w+)$`)
)

func compile(pattern string) *regexp.Regexp {
	return regexp.MustCompile(strings.NewReplacer(`_`, `(\p{Cf}|[^\P{Zs} ])`, `\w`, `[!-~]`).Replace(pattern))
}

// checkScalars reports the first spoilt key or value.
func checkScalars(text string) error {
	// The parser gives no positions, so each suspect costs a search of the text.
	const maxSuspects = 256
	suspects := slices.Sorted(maps.Keys(parseSuspects(text)))
	suspects = suspects[:min(len(suspects), maxSuspects)]
	if len(suspects) == 0 {
		return nil
	}

	// A space after a scalar changes it only within quotes or a block.
	var padding []string
	slices.SortStableFunc(suspects, func(a, b string) int { return len(b) - len(a) })
	for _, s := range suspects {
		padding = append(padding, s, s+" ")
	}
	plain := parseSuspects(strings.NewReplacer(padding...).Replace(text))

	first, cause := len(text), ""
	for _, s := range suspects {
		if at := strings.Index(text, s); plain[s] && at >= 0 && at < first {
			first, cause = at, pasted.Describe(s)
		}
	}
	if cause == "" {
		return nil
	}

	line := 1 + strings.Count(text[:first], "\n")
	return fmt.Errorf("line %d: %s, or use quotes if it belongs to the text", line, cause)
}

// parseSuspects returns the keys and values that are spoilt unless they are in quotes or in a block.
func parseSuspects(text string) map[string]bool {
	suspects := map[string]bool{}

	var visit func(value any, spoilt *regexp.Regexp)
	visit = func(value any, spoilt *regexp.Regexp) {
		switch value := value.(type) {
		case string:
			if strings.ContainsFunc(value, pasted.IsInvisible) && spoilt.MatchString(value) {
				suspects[value] = true
			}
		case []any:
			for _, element := range value {
				visit(element, spoiltValue)
			}
		case map[any]any:
			for key, member := range value {
				visit(key, spoiltKey)
				visit(member, spoiltValue)
			}
		}
	}

	for decoder := yaml.NewDecoder(strings.NewReader(text)); ; {
		var document any
		if decoder.Decode(&document) != nil {
			return suspects
		}
		visit(document, spoiltValue)
	}
}
