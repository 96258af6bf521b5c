package pastedyaml

import (
	"maps"
	"regexp"
	"slices"
	"sort"
	"strings"

	"go.yaml.in/yaml/v2"

	"github.com/clusterparts/clusterparts/internal/pasted"
)

// maxCandidates bounds the work for a text that has many odd scalars in quotes.
const maxCandidates = 256

// In these patterns, _ is an invisible character, and \w is any visible ASCII character: other scripts have their own
// uses for the invisible ones.
var (
	// A key that is indented, padded or split, or that has swallowed its dash or its value.
	spoiltKey = compile(`^(_.*|\w+\p{Cf}.*|\w+[ _]*_|(-|\w+:)_.*)$`)
	// A single word, perhaps with a comment. Or a quotation, list or comment that is not taken for one.
	spoiltValue = compile(`^([ _]*\w*([ _]+# .*|[ _]*)|_[ _]*["'\[{#&!].*)$`)
	// A line that looks empty, or like a comment or an entry, but is a part of a scalar.
	spoiltLine = compile(`^((-|\w+:)_|_[ _]*($|(#|-|\w+:)([ _]|$)))`)
	// A scalar that may have such a line.
	mayHaveSpoiltLine = compile(`(^|[ :-])_`)
)

func compile(pattern string) *regexp.Regexp {
	const invisible = `\p{Cf}\x{a0}\x{1680}\x{2000}-\x{200a}\x{202f}\x{205f}\x{3000}`
	expand := strings.NewReplacer(`[ _]`, `[ `+invisible+`]`, `_`, `[`+invisible+`]`, `\w`, `[!-~]`)
	return regexp.MustCompile(expand.Replace(pattern))
}

// suspect is a scalar that is spoilt unless it is quoted or in a block.
type suspect struct {
	scalar string
	end    string // the part of the scalar in its last line
	line   int
	cause  string
}

// checkScalars reports the first spoilt key or value of a text that parses.
func checkScalars(text string) error {
	suspects := findSuspects(text)
	if len(suspects) == 0 {
		return nil
	}

	// A space after a scalar changes it only within quotes or a block.
	var padding []string
	slices.SortStableFunc(suspects, func(a, b suspect) int { return len(b.end) - len(a.end) })
	for _, s := range suspects {
		padding = append(padding, s.end, s.end+" ")
	}
	padded := parseScalars(strings.NewReplacer(padding...).Replace(text))

	slices.SortStableFunc(suspects, func(a, b suspect) int { return a.line - b.line })
	for _, s := range suspects {
		if _, isPlain := padded[s.scalar]; isPlain {
			return errorAtLine(s.line, s.cause)
		}
	}

	return nil
}

func findSuspects(text string) (suspects []suspect) {
	scalars, folded := parseScalars(text), foldLines(text)
	candidates := 0
	for _, scalar := range slices.Sorted(maps.Keys(scalars)) {
		isKey := scalars[scalar]
		isSpoilt := isKey && spoiltKey.MatchString(scalar) || spoiltValue.MatchString(scalar)
		isQuoted := strings.Trim(scalar, " ") != scalar
		if isQuoted || !isSpoilt && !mayHaveSpoiltLine.MatchString(scalar) {
			continue
		}

		candidates++
		if candidates > maxCandidates {
			break
		}

		parts := folded.findParts(scalar)
		for _, p := range parts {
			cause := pasted.Describe(p.text)
			if cause != "" && (isSpoilt || p.beginsLine && spoiltLine.MatchString(p.text)) {
				suspects = append(suspects, suspect{scalar, parts[len(parts)-1].text, p.line, cause})
				break
			}
		}
	}

	return suspects
}

// foldedText has its lines joined as YAML joins those of a scalar. The parser gives no positions.
type foldedText struct {
	text   string
	starts []int // of each line, and of the one that would follow
}

func foldLines(text string) foldedText {
	lines, starts := strings.Split(text, "\n"), []int{0}
	for i, line := range lines {
		lines[i] = strings.Trim(line, " \t")
		starts = append(starts, starts[i]+len(lines[i])+1)
	}
	return foldedText{strings.Join(lines, " "), starts}
}

// scalarPart is what one line has of a scalar.
type scalarPart struct {
	text       string
	line       int
	beginsLine bool // apart from dashes
}

// findParts returns nothing for a scalar that is written with escapes or empty lines.
func (f foldedText) findParts(scalar string) (parts []scalarPart) {
	from := strings.Index(f.text, scalar)
	if from < 0 {
		return nil
	}

	to := from + len(scalar)
	for line := sort.SearchInts(f.starts, from+1); from < to; line++ {
		before, text := f.text[f.starts[line-1]:from], f.text[from:min(to, f.starts[line]-1)]
		parts = append(parts, scalarPart{text, line, strings.Trim(before, " -") == ""})
		from = f.starts[line]
	}
	return parts
}

// parseScalars returns the short strings with an invisible character, and whether each is used as a key.
func parseScalars(text string) map[string]bool {
	const maxBytes = 1024 // YAML's limit for a key
	found := map[string]bool{}

	var visit func(value any, isKey bool)
	visit = func(value any, isKey bool) {
		switch value := value.(type) {
		case string:
			if len(value) <= maxBytes && strings.ContainsFunc(value, pasted.IsInvisible) {
				found[value] = found[value] || isKey
			}
		case []any:
			for _, element := range value {
				visit(element, false)
			}
		case map[any]any:
			for key, member := range value {
				visit(key, true)
				visit(member, false)
			}
		}
	}

	for decoder := yaml.NewDecoder(strings.NewReader(text)); ; {
		var document any
		if decoder.Decode(&document) != nil {
			return found
		}
		visit(document, false)
	}
}
