// Package pasted names what gets into a file unseen when its text is copied from a web page or a chat: tabs, no-break
// and other Unicode spaces, characters without width, and Markdown's code fences. Parsers report these as something
// else, or take them for a part of a name. No message of this package quotes the text, which may have secrets.
package pasted

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

const fenceCause = "a Markdown code fence; remove this line"

func isOddSpace(r rune) bool  { return r > unicode.MaxASCII && unicode.Is(unicode.Zs, r) }
func isZeroWidth(r rune) bool { return r > unicode.MaxASCII && unicode.Is(unicode.Cf, r) }
func isBlank(r rune) bool     { return r == ' ' || r == '\t' || IsInvisible(r) }

// IsInvisible reports whether r is a Unicode space other than the ordinary one, or has no width.
func IsInvisible(r rune) bool { return isOddSpace(r) || isZeroWidth(r) }

// IsFence reports whether a line is a Markdown code fence.
func IsFence(line string) bool {
	line = strings.TrimLeftFunc(line, isBlank)
	return strings.HasPrefix(line, "```") || strings.HasPrefix(line, "~~~")
}

// describeInvisible names the first invisible character of a text and its cure, or returns "".
func describeInvisible(text string) string {
	for _, r := range text {
		switch {
		case r == '\u00a0' || r == '\u2007' || r == '\u202f':
			return fmt.Sprintf("a no-break space (%U); replace it with an ordinary space", r)
		case isOddSpace(r):
			return fmt.Sprintf("a Unicode space (%U); replace it with an ordinary space", r)
		case r == '\ufeff':
			return fmt.Sprintf("a zero-width byte order mark (%U); remove it", r)
		case isZeroWidth(r):
			return fmt.Sprintf("a zero-width character (%U); remove it", r)
		}
	}

	return ""
}

// Describe names the fence or the first invisible character in a text that may have neither, such as a name or a
// number. It returns "" if there is none.
func Describe(text string) string {
	if IsFence(text) {
		return fenceCause
	}
	return describeInvisible(text)
}

// Blame is for a line that its parser has refused. It returns the cause if the line is a fence, or would be valid
// without its invisible characters. Otherwise it returns "".
func Blame(line string, isValid func(line string) bool) string {
	cause := Describe(line)
	if cause == "" || IsFence(line) || isValid(AsItLooks(line)) {
		return cause
	}
	return ""
}

// AsItLooks returns the text that a reader sees.
func AsItLooks(text string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case isOddSpace(r):
			return ' '
		case isZeroWidth(r):
			return -1
		}
		return r
	}, text)
}

// ExplainJSON takes the result of decoding a text. If the syntax fails at a fence, a tab or an invisible character,
// ExplainJSON returns an error with that cause and its line. Otherwise it returns decodeErr.
func ExplainJSON(text []byte, decodeErr error) error {
	if decodeErr == nil {
		return nil
	}

	line, cause := FindInJSON(text)
	if cause == "" {
		return decodeErr
	}

	return fmt.Errorf("line %d: %s", line, cause)
}

// FindInJSON returns the line and the cause that [ExplainJSON] reports. The cause is "" if there is none.
func FindInJSON(text []byte) (line int, cause string) {
	lenient := json.JoinOptions(jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	err := json.Unmarshal(text, new(jsontext.Value), lenient)
	syntax, ok := errors.AsType[*jsontext.SyntacticError](err)
	if !ok || errors.Is(err, io.ErrUnexpectedEOF) {
		return 0, ""
	}

	before, rest := text[:syntax.ByteOffset], text[syntax.ByteOffset:]
	line = 1 + bytes.Count(before, []byte("\n"))
	switch r, _ := utf8.DecodeRune(rest); {
	case r == '\t':
		return line, `a tab within a value; remove it, or write \t in a string`
	case IsFence(string(rest)):
		return line, fenceCause
	default:
		return line, describeInvisible(string(r))
	}
}
