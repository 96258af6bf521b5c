package pastedyaml

import (
	"errors"
	"io"
	"math"
	"regexp"
	"slices"
	"sort"
	"strings"

	"go.yaml.in/yaml/v2"

	"github.com/clusterparts/clusterparts/internal/pasted"
)

// tabIndentation leaves out the lines of JSON, where YAML allows tabs.
var tabIndentation = regexp.MustCompile(`^ *(-[ -]*\t|\t\s*([^\s"{}\[\]]|$))`)

// findSyntaxCause names the first line that keeps the parser from getting as far as it does in the mended text, and
// returns its index. Without such a line the index is len(lines).
func findSyntaxCause(lines []string) (int, error) {
	// An invisible character may stand for a space, or be one too many.
	mended, best := lines, countParsedLines(lines)
	for _, clean := range []func(string) string{pasted.AsItLooks, replaceInvisible(' '), replaceInvisible(-1)} {
		attempt := make([]string, len(lines))
		for i, line := range lines {
			attempt[i], _ = mendLine(line, clean)
		}
		if best == math.MaxInt || slices.Equal(attempt, lines) {
			break
		}

		if count := countParsedLines(attempt); count > best {
			mended, best = attempt, count
		}
	}
	if slices.Equal(mended, lines) {
		return len(lines), nil
	}

	at := sort.Search(len(lines), func(i int) bool {
		return countParsedLines(slices.Concat(lines[:i+1], mended[i+1:])) < best
	})
	_, cause := mendLine(lines[at], pasted.AsItLooks)
	return at, errorAtLine(at+1, cause)
}

// mendLine returns a line without what pasting may have brought into it, and names that.
func mendLine(line string, clean func(string) string) (mended, cause string) {
	cause = pasted.Describe(line)
	switch {
	case pasted.IsFence(line):
		indentation := len(line) - len(strings.TrimLeft(line, " "))
		return line[:indentation] + "---", cause
	case tabIndentation.MatchString(line): // the width of the tab is unknown
		return "", "a tab in the indentation; YAML allows only spaces there"
	case cause != "":
		return clean(line), cause
	}

	return line, ""
}

// replaceInvisible removes the characters if replacement is negative.
func replaceInvisible(replacement rune) func(string) string {
	mapping := func(r rune) rune {
		if pasted.IsInvisible(r) {
			return replacement
		}
		return r
	}
	return func(line string) string { return strings.Map(mapping, line) }
}

// countParsedLines returns how many lines the parser has read when it fails, or math.MaxInt if it does not fail.
func countParsedLines(lines []string) int {
	r := &lineReader{lines: lines}
	for decoder := yaml.NewDecoder(r); ; {
		err := decoder.Decode(new(undecoded))
		if errors.Is(err, io.EOF) {
			return math.MaxInt
		}
		if _, isDecoding := errors.AsType[*yaml.TypeError](err); err != nil && !isDecoding {
			return r.begun
		}
	}
}

// undecoded takes a document without expanding its aliases.
type undecoded struct{}

func (*undecoded) UnmarshalYAML(func(any) error) error { return nil }

// lineReader returns at most one line for each Read.
type lineReader struct {
	lines []string
	begun int
	rest  strings.Reader // of the last line begun
}

func (r *lineReader) Read(b []byte) (int, error) {
	if r.rest.Len() == 0 && r.begun < len(r.lines) {
		r.rest.Reset(r.lines[r.begun] + "\n")
		r.begun++
	}
	return r.rest.Read(b)
}
