package manifest

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"
)

// Nearly all manifests are plain JSON: no fractions, no duplicates, and few escapes. This file decodes and encodes such
// documents faster than the general code, and leaves all other documents and all faults to that code.

const maxPlainDepth = 100

// treeDecoder decodes a document whose strings share the memory of text.
type treeDecoder struct {
	text string
	at   int
}

// decodePlainObject returns false for a document that is not plain, or not valid.
func decodePlainObject(data []byte) (map[string]any, bool) {
	d := treeDecoder{text: string(data)}
	if !d.skipByte('{') {
		return nil, false
	}

	object, ok := d.readMembers(0)
	d.skipSpace()
	return object, ok && d.at == len(d.text)
}

func (d *treeDecoder) skipSpace() {
	for ; d.at < len(d.text); d.at++ {
		if c := d.text[d.at]; c != ' ' && c != '\n' && c != '\t' && c != '\r' {
			return
		}
	}
}

func (d *treeDecoder) skipByte(c byte) bool {
	d.skipSpace()
	if d.at == len(d.text) || d.text[d.at] != c {
		return false
	}
	d.at++
	return true
}

func (d *treeDecoder) skipWord(word string) bool {
	if !strings.HasPrefix(d.text[d.at:], word) {
		return false
	}
	d.at += len(word)
	return true
}

func (d *treeDecoder) readValue(depth int) (any, bool) {
	switch {
	case depth > maxPlainDepth:
		return nil, false
	case d.skipByte('"'):
		return d.readString()
	case d.skipByte('{'):
		return d.readMembers(depth)
	case d.skipByte('['):
		return d.readElements(depth)
	case d.skipWord("true"):
		return true, true
	case d.skipWord("false"):
		return false, true
	case d.skipWord("null"):
		return nil, true
	}

	return d.readInteger()
}

// readMembers, readElements and readString follow the opening character.
func (d *treeDecoder) readMembers(depth int) (map[string]any, bool) {
	members := map[string]any{}
	for !d.skipByte('}') {
		count := len(members)
		if count > 0 && !d.skipByte(',') || !d.skipByte('"') {
			return nil, false
		}

		name, ok := d.readString()
		if !ok || !d.skipByte(':') {
			return nil, false
		}

		members[name], ok = d.readValue(depth + 1)
		if isDuplicate := len(members) == count; !ok || isDuplicate {
			return nil, false
		}
	}

	return members, true
}

func (d *treeDecoder) readElements(depth int) ([]any, bool) {
	elements := []any{}
	for !d.skipByte(']') {
		if len(elements) > 0 && !d.skipByte(',') {
			return nil, false
		}

		element, ok := d.readValue(depth + 1)
		if !ok {
			return nil, false
		}

		elements = append(elements, element)
	}

	return elements, true
}

func (d *treeDecoder) readString() (string, bool) {
	start, isPlain := d.at, true
	for i := start; i < len(d.text); i++ {
		switch c := d.text[i]; {
		case c == '"' && isPlain:
			d.at = i + 1
			return d.text[start:i], true
		case c == '"':
			d.at = i + 1
			return unquote(d.text[start-1 : d.at])
		case c == '\\':
			isPlain = false
			i++
		case c < ' ' || c > '~':
			isPlain = false
		}
	}

	return "", false
}

func unquote(literal string) (text string, ok bool) {
	err := json.Unmarshal([]byte(literal), &text)
	return text, err == nil
}

// readInteger leaves a fraction or an exponent unread, and the caller then finds no delimiter.
func (d *treeDecoder) readInteger() (int64, bool) {
	start := d.at
	d.skipWord("-")

	firstDigit := d.at
	for d.at < len(d.text) && isDigit(d.text[d.at]) {
		d.at++
	}

	n, err := strconv.ParseInt(d.text[start:d.at], 10, 64)
	return n, err == nil && (d.text[firstDigit] != '0' || d.at == start+1)
}

// AppendJSON appends the same bytes that json.Marshal returns, or nothing for a value that has no JSON form. AppendJSON
// is faster for decoded JSON.
func AppendJSON(out []byte, value any) []byte {
	switch v := value.(type) {
	case string:
		return appendString(out, v)
	case int64:
		return strconv.AppendInt(out, v, 10)
	case bool:
		return strconv.AppendBool(out, v)
	case nil:
		return append(out, "null"...)
	case map[string]any:
		return appendMembers(out, v)
	case []any:
		return appendElements(out, v)
	}

	return appendByReflection(out, value)
}

func appendByReflection(out []byte, value any) []byte {
	data, _ := json.Marshal(value) // nil with an error
	if out == nil {
		return data
	}
	return append(out, data...)
}

func appendString(out []byte, text string) []byte {
	for i := range len(text) {
		if c := text[i]; c < ' ' || c > '~' || c == '"' || c == '\\' || c == '<' || c == '>' || c == '&' {
			return appendByReflection(out, text)
		}
	}

	out = append(out, '"')
	out = append(out, text...)
	return append(out, '"')
}

func appendMembers(out []byte, members map[string]any) []byte {
	if members == nil {
		return append(out, "null"...)
	}

	names := make([]string, 0, 16)
	for name := range members {
		names = append(names, name)
	}
	slices.Sort(names)

	out = append(out, '{')
	for i, name := range names {
		if i > 0 {
			out = append(out, ',')
		}
		out = append(appendString(out, name), ':')
		out = AppendJSON(out, members[name])
	}

	return append(out, '}')
}

func appendElements(out []byte, elements []any) []byte {
	if elements == nil {
		return append(out, "null"...)
	}

	out = append(out, '[')
	for i, element := range elements {
		if i > 0 {
			out = append(out, ',')
		}
		out = AppendJSON(out, element)
	}

	return append(out, ']')
}
