// Package codec has the primitives of a store's disk and wire formats.
//
// Fixed-width numbers are little-endian. Strings and lists are prefixed with their length as a uvarint. A Decoder never
// panics: it records its first error and returns zero values from then on.
package codec

import (
	"encoding/binary"
	"errors"
)

// ErrMalformed means that the input is truncated, has trailing bytes or contains an invalid value.
var ErrMalformed = errors.New("malformed")

// AppendString appends a length and the bytes.
func AppendString[T string | []byte](b []byte, s T) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	return append(b, s...)
}

// AppendUint appends a uvarint.
func AppendUint(b []byte, v uint64) []byte { return binary.AppendUvarint(b, v) }

// AppendUint64 appends eight bytes.
func AppendUint64(b []byte, v uint64) []byte { return binary.LittleEndian.AppendUint64(b, v) }

// AppendBool appends a byte.
func AppendBool(b []byte, v bool) []byte {
	if v {
		return append(b, 1)
	}
	return append(b, 0)
}

// Decoder consumes values from the front of B.
type Decoder struct {
	B   []byte
	Err error
}

// Fail marks the input as malformed.
func (d *Decoder) Fail() {
	if d.Err == nil {
		d.Err = ErrMalformed
	}
	d.B = nil
}

// Bytes returns the next n bytes, which share the input's memory.
func (d *Decoder) Bytes(n uint64) []byte {
	if n > uint64(len(d.B)) {
		d.Fail()
		return nil
	}
	v := d.B[:n:n]
	d.B = d.B[n:]
	return v
}

// Uint reads what AppendUint wrote.
func (d *Decoder) Uint() uint64 {
	v, n := binary.Uvarint(d.B)
	if n <= 0 {
		d.Fail()
		return 0
	}
	d.B = d.B[n:]
	return v
}

// Byte reads a byte.
func (d *Decoder) Byte() byte {
	if v := d.Bytes(1); v != nil {
		return v[0]
	}
	return 0
}

// Bool reads a byte.
func (d *Decoder) Bool() bool { return d.Byte() != 0 }

// Uint16 reads two bytes.
func (d *Decoder) Uint16() uint16 {
	if v := d.Bytes(2); v != nil {
		return binary.LittleEndian.Uint16(v)
	}
	return 0
}

// Uint64 reads eight bytes.
func (d *Decoder) Uint64() uint64 {
	if v := d.Bytes(8); v != nil {
		return binary.LittleEndian.Uint64(v)
	}
	return 0
}

// Blob reads what AppendString wrote; it shares the input's memory.
func (d *Decoder) Blob() []byte { return d.Bytes(d.Uint()) }

// Text reads what AppendString wrote.
func (d *Decoder) Text() string { return string(d.Blob()) }

// Count reads a list's length. Each element takes at least one byte, so a length beyond the remaining input fails
// before the caller allocates for it.
func (d *Decoder) Count() int {
	n := d.Uint()
	if n > uint64(len(d.B)) {
		d.Fail()
		return 0
	}
	return int(n)
}

// End returns the first error. Trailing bytes are an error too.
func (d *Decoder) End() error {
	if d.Err == nil && len(d.B) > 0 {
		d.Err = ErrMalformed
	}
	return d.Err
}
