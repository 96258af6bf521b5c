// Package pastedyaml is package pasted for YAML. It leaves the syntax to the parser, and asks how the parser takes a
// text with and without the suspects. It is apart from package pasted, so that other readers do not link the parser.
package pastedyaml

import (
	"bytes"
	"cmp"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/pasted"
)

// Check takes the result of parsing a text, which may have several documents. It returns an error with the line of a
// fence, tab or invisible character that spoils the text's structure. Otherwise it returns parseErr.
//
// A text that parses can be spoilt too: YAML takes a no-break space for a letter, so a key that is indented with such
// spaces is another key in another place. Comments, quoted values, block scalars and the inside of other values may
// have any character.
func Check(data []byte, parseErr error) error {
	data, err := manifest.DecodeText(data)
	if err != nil || parseErr == nil && !bytes.ContainsFunc(data, pasted.IsInvisible) {
		return parseErr
	}

	text := string(data)
	if parseErr != nil {
		return cmp.Or(explainFailure(text), parseErr)
	}

	if err := checkScalars(text); err != nil {
		return fmt.Errorf("%w, or use quotes if it belongs to the text", err)
	}
	return nil
}

// explainFailure returns nil if pasting is not the cause.
func explainFailure(text string) error {
	// The search parses the text several times, and nobody pastes that much.
	const maxBytes = 256 << 10
	if len(text) > maxBytes {
		return nil
	}

	lines := strings.Split(text, "\n")
	at, syntaxErr := findSyntaxCause(lines)

	// The text may have failed because its aliases would fill the memory.
	if strings.Contains(text, "&") && strings.Contains(text, "*") {
		return syntaxErr
	}

	// The parser may have taken the first spoilt lines for something else.
	return cmp.Or(checkScalars(strings.Join(lines[:at], "\n")), syntaxErr)
}

func errorAtLine(line int, cause string) error { return fmt.Errorf("line %d: %s", line, cause) }
