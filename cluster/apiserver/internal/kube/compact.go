package kube

import (
	"encoding/json"
	"strings"
)

// isCompact reports whether data is valid JSON without spaces between its tokens.
func isCompact(data []byte) bool {
	s := compactScanner{data: data}
	return s.skipValue(0) && s.at == len(data)
}

// compactScanner validates JSON without spaces. Each method that skips reports whether it has found what it skips.
type compactScanner struct {
	data []byte
	at   int
}

func (s *compactScanner) skipByte(c byte) bool {
	if s.at == len(s.data) || s.data[s.at] != c {
		return false
	}

	s.at++
	return true
}

func (s *compactScanner) skipValue(depth int) bool {
	if s.at == len(s.data) || depth > 2*MaxDepth {
		return false
	}

	switch s.data[s.at] {
	case '"':
		return s.skipString()
	case '{':
		return s.sequence('{', '}', func() bool { return s.skipMember(depth + 1) })
	case '[':
		return s.sequence('[', ']', func() bool { return s.skipValue(depth + 1) })
	}

	began := s.at
	for s.at < len(s.data) && strings.IndexByte("0123456789+-.Eaeflnrstu", s.data[s.at]) >= 0 {
		s.at++
	}

	return json.Valid(s.data[began:s.at])
}

// sequence passes an object or a list, and calls element to pass each of its elements.
func (s *compactScanner) sequence(begin, end byte, element func() bool) bool {
	if !s.skipByte(begin) {
		return false
	}
	if s.skipByte(end) {
		return true
	}

	for element() {
		if !s.skipByte(',') {
			return s.skipByte(end)
		}
	}

	return false
}

func (s *compactScanner) skipMember(depth int) bool {
	return s.skipString() && s.skipByte(':') && s.skipValue(depth)
}

func (s *compactScanner) skipString() bool {
	if !s.skipByte('"') {
		return false
	}

	data := s.data
	for i := s.at; i < len(data); i++ {
		switch c := data[i]; {
		case c == '"':
			s.at = i + 1
			return true
		case c < ' ':
			return false
		case c == '\\':
			if !beginsWithEscape(data[i+1:]) {
				return false
			}
			i++
		}
	}

	return false
}

// beginsWithEscape reports whether text may follow a backslash in a string.
func beginsWithEscape(text []byte) bool {
	if len(text) >= len("u0000") && text[0] == 'u' {
		return strings.Trim(string(text[1:5]), "0123456789abcdefABCDEF") == ""
	}
	return len(text) > 0 && strings.IndexByte(`"\/bfnrt`, text[0]) >= 0
}
