package pasted

import (
	"bytes"
	"regexp"
	"strings"
	"unicode"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

const tabCause = "a tab in the indentation; YAML allows only spaces there"

// CheckYAML takes the result of parsing a text, which may have several documents. It returns an error with the line of
// the first fence, tab or invisible character that spoils the text's structure. Otherwise it returns parseErr.
//
// A text that parses can be spoilt too: YAML takes a no-break space for a letter, so a key that is indented with such
// spaces is another key in another place. Comments, quoted values, block scalars and the inside of other values may
// have any character.
func CheckYAML(text []byte, parseErr error) error {
	text, err := manifest.DecodeText(text)
	if err != nil || parseErr == nil && !bytes.ContainsFunc(text, isInvisible) {
		return parseErr
	}

	s := yamlScanner{isRefused: parseErr != nil, parent: -1}
	number := 0
	for line := range strings.SplitSeq(string(text), "\n") {
		number++
		cause := s.scanLine(line)
		if cause == "" {
			continue
		}

		if parseErr == nil {
			cause += ", or use quotes if it belongs to the text"
		}
		return errorAtLine(number, cause)
	}

	return parseErr
}

// yamlScanner knows just enough YAML to tell structure from content. The parser cannot help, since it has no positions
// for a text that it refuses. The methods return the cause that they find, or "".
type yamlScanner struct {
	isRefused bool // by the parser; otherwise all tabs and fences are content

	parent int  // the column of the last key or dash
	hasKey bool // the current entry has had its key
	depth  int  // of brackets and braces

	// The scalar that may go on in the next line.
	quote       byte
	inPlain     bool
	inBlock     bool
	blockIndent int // 0 until it is known
}

var (
	documentMarker = regexp.MustCompile(`^(---|\.\.\.)([ \t]|$)`)
	// structure matches a line that does not look like the continuation of a sentence.
	structure = regexp.MustCompile(`^\s*($|#\s|-\s|[\w./-]+:(\s|$))`)
)

func (s *yamlScanner) scanLine(line string) string {
	if documentMarker.MatchString(line) {
		*s = yamlScanner{isRefused: s.isRefused, parent: -1}
		return s.scanTokens(line, len("---"))
	}

	content := strings.TrimLeft(line, " ")
	indent := len(line) - len(content)
	switch {
	case content == "":
		return ""
	case s.quote != 0:
		return s.scanTokens(line, 0)
	case s.inBlock && indent > s.parent && indent >= s.blockIndent:
		return s.scanBlockLine(content, indent)
	case s.inPlain && s.depth == 0 && s.parent >= 0 && indent > s.parent:
		return s.scanContinuation(content)
	case s.isRefused && isFence(content):
		return fenceCause
	}

	// A block scalar ends too early at a line that only looks indented.
	if blanks, _ := cutBlanks(content); s.inBlock && strings.ContainsFunc(blanks, isInvisible) {
		return describeInvisible(blanks)
	}

	s.inBlock, s.inPlain = false, false
	if s.depth == 0 {
		s.hasKey = false
	}

	return s.scanTokens(line, indent)
}

// scanBlockLine takes a line of a block scalar. The first line sets the scalar's indentation.
func (s *yamlScanner) scanBlockLine(content string, indent int) string {
	if s.blockIndent > 0 {
		return ""
	}

	s.blockIndent = indent
	if s.isRefused && content[0] == '\t' {
		return tabCause
	}

	return ""
}

// scanContinuation takes a line that YAML adds to the plain scalar above it.
func (s *yamlScanner) scanContinuation(content string) string {
	if !structure.MatchString(asItLooks(content)) {
		return ""
	}

	indentation, rest := cutBlanks(content)
	isKey := rest != "" && rest[0] != '#' && rest[0] != '-'
	if s.isRefused && isKey && strings.Contains(indentation, "\t") {
		return tabCause
	}

	return describeInvisible(indentation)
}

func (s *yamlScanner) scanTokens(line string, at int) string {
	node := -1 // the column at which a key would have begun
	isIndentation := s.quote == 0 && !documentMarker.MatchString(line)
	for at < len(line) {
		rest, size := line[at:], 1
		c := rest[0]
		if node < 0 && c != ' ' && c != '\t' {
			node = at
		}

		switch {
		case s.quote != 0:
			size = s.skipQuoted(rest)
		case c == '\t' && s.isRefused && isIndentation && s.depth == 0:
			return tabCause
		case c == ' ' || c == '\t':
		case c == '#':
			s.inPlain = false
			return ""
		case (c == '-' || c == '?') && endsWord(rest[1:]):
			s.parent, node = at, -1
		case c == ':' && (s.depth > 0 || endsWord(rest[1:])):
			s.hasKey, s.inPlain = true, false
			if s.depth == 0 {
				s.parent, node = node, -1
			}
		case (c == '|' || c == '>') && s.depth == 0:
			return s.beginBlock(rest)
		default:
			var cause string
			size, cause = s.scanValue(rest)
			if cause != "" {
				return cause
			}
			isIndentation = false
		}

		at += size
	}

	return ""
}

// scanValue takes the token at the start of text, and returns its size.
func (s *yamlScanner) scanValue(text string) (size int, cause string) {
	s.inPlain = false
	switch c := text[0]; {
	case c == '"' || c == '\'':
		s.quote = c
	case c == '[' || c == '{':
		s.depth++
		s.hasKey = false
	case c == ']' || c == '}':
		s.depth = max(s.depth-1, 0)
	case c == ',':
		s.hasKey = false
	case c == '&' || c == '*' || c == '!':
		size = strings.IndexAny(text, " \t,]}")
		if size < 0 {
			size = len(text)
		}
		return size, describeInvisible(text[:size])
	default:
		s.inPlain = true
		size = s.plainLength(text)
		isKey := strings.HasPrefix(text[size:], ":")
		return size, s.checkPlain(text[:size], isKey)
	}

	return 1, ""
}

// skipQuoted returns how many bytes it has taken. A doubled single quote ends one scalar and begins another.
func (s *yamlScanner) skipQuoted(text string) int {
	if s.quote == '"' && text[0] == '\\' {
		return 2
	}
	if text[0] == s.quote {
		s.quote = 0
	}
	return 1
}

func (s *yamlScanner) beginBlock(header string) string {
	header, _, _ = strings.Cut(header, "#")

	s.inBlock, s.blockIndent = true, 0
	if i := strings.IndexAny(header, "123456789"); i >= 0 {
		s.blockIndent = max(s.parent, 0) + int(header[i]-'0')
	}

	return describeInvisible(header)
}

func (s *yamlScanner) plainLength(text string) int {
	for i := 1; i < len(text); i++ {
		switch c := text[i]; {
		case c == ':' && endsWord(text[i+1:]),
			c == '#' && endsWord(text[i-1:]),
			s.depth > 0 && strings.IndexByte(",[]{}", c) >= 0:
			return i
		}
	}

	return len(text)
}

// checkPlain looks at both ends of the first word of a scalar without quotes. The rest can only be a sentence.
func (s *yamlScanner) checkPlain(scalar string, isKey bool) string {
	if !strings.ContainsFunc(scalar, isInvisible) {
		return ""
	}

	before, word := cutBlanks(scalar)
	var after, rest string
	if end := strings.IndexFunc(word, isBlank); end >= 0 {
		after, rest = cutBlanks(word[end:])
		word = word[:end]
	}

	// Other scripts have their own uses for these characters.
	isASCII := !strings.ContainsFunc(word, func(r rune) bool { return r > unicode.MaxASCII })
	isAlone := isASCII && (rest == "" || strings.HasPrefix(asItLooks(rest), "# "))
	isIndicator := !s.hasKey && isASCII && (word == "-" || strings.HasSuffix(word, ":"))
	isSplitKey := isKey && isASCII && asItLooks(after) == ""

	switch {
	case isAlone, isIndicator, isSplitKey:
		return describeInvisible(before + after)
	case isKey, strings.IndexAny(word, `"'[{#&!`) == 0:
		return describeInvisible(before)
	}

	return ""
}

func endsWord(rest string) bool { return rest == "" || rest[0] == ' ' || rest[0] == '\t' }

func cutBlanks(text string) (blanks, rest string) {
	rest = strings.TrimLeftFunc(text, isBlank)
	return text[:len(text)-len(rest)], rest
}
