package kube

import (
	"bytes"
	"encoding/json"
	"unicode/utf8"
)

// Decoder reads what [Encode] has written, in one pass. Package json would scan it twice and several times as slowly,
// also the large values that a caller only passes on. Each method reads the next value, and reports whether it could.
type Decoder struct{ compactScanner }

// DecodeRow is json.Unmarshal into a new value, for a row that is read often. member reads the value of one member of
// the row's object. If member refuses one, or the row has spaces or is invalid, package json reads the whole row.
func DecodeRow[T any](row []byte, into *T, member func(into *T, d *Decoder, name []byte) bool) error {
	d := &Decoder{compactScanner{data: row}}
	if d.Object(func(name []byte) bool { return member(into, d, name) }) && d.at == len(row) {
		return nil
	}

	var zero T
	*into = zero
	return json.Unmarshal(row, into)
}

// Object calls member for each member's value. The name keeps its escapes.
func (d *Decoder) Object(member func(name []byte) bool) bool {
	return d.sequence('{', '}', func() bool {
		from := d.at
		if !d.skipString() || !d.skipByte(':') {
			return false
		}
		return member(d.data[from+len(`"`) : d.at-len(`":`)])
	})
}

// Raw leaves a value encoded, as a slice of the row.
func (d *Decoder) Raw(into *json.RawMessage) bool {
	from := d.at
	isValid := d.skipValue(0)
	*into = d.data[from:d.at:d.at]
	return isValid
}

// Value leaves a value to package json.
func (d *Decoder) Value(into any) bool {
	var encoded json.RawMessage
	return d.Raw(&encoded) && json.Unmarshal(encoded, into) == nil
}

// Text reads a string.
func (d *Decoder) Text(into *string) bool {
	from := d.at
	if !d.skipString() {
		return false
	}

	quoted := d.data[from:d.at]
	if bytes.IndexByte(quoted, '\\') >= 0 || !utf8.Valid(quoted) {
		return json.Unmarshal(quoted, into) == nil
	}

	*into = string(quoted[1 : len(quoted)-1])
	return true
}
