package nft

import (
	"encoding/binary"
	"errors"
	"strings"

	"golang.org/x/sys/unix"
)

// Netlink messages are built by appending. Numbers in attributes are in network order, lengths in host order.

func appendAttr(b []byte, typ uint16, data []byte) []byte {
	b = binary.NativeEndian.AppendUint16(b, uint16(4+len(data)))
	b = binary.NativeEndian.AppendUint16(b, typ)
	return appendPadding(append(b, data...), len(data))
}

func appendPadding(b []byte, n int) []byte { return append(b, "\x00\x00\x00"[:alignedLen(n)-n]...) }

func appendU32(b []byte, typ uint16, n uint32) []byte {
	b = append(binary.NativeEndian.AppendUint16(b, 8), 0, 0)
	binary.NativeEndian.PutUint16(b[len(b)-2:], typ)
	return binary.BigEndian.AppendUint32(b, n)
}

func appendU64(b []byte, typ uint16, n uint64) []byte {
	return appendAttr(b, typ, binary.BigEndian.AppendUint64(nil, n))
}

func appendString(b []byte, typ uint16, s string) []byte {
	b = binary.NativeEndian.AppendUint16(b, uint16(5+len(s)))
	b = binary.NativeEndian.AppendUint16(b, typ)
	return appendPadding(append(append(b, s...), 0), len(s)+1)
}

func appendNested(b []byte, typ uint16, in func([]byte) []byte) []byte {
	at := len(b)
	b = in(append(b, 0, 0, 0, 0))
	binary.NativeEndian.PutUint16(b[at:], uint16(len(b)-at))
	binary.NativeEndian.PutUint16(b[at+2:], typ|unix.NLA_F_NESTED)
	return b
}

// appendValue appends a nested NFTA_DATA_VALUE.
func appendValue(b []byte, typ uint16, data string) []byte {
	b = binary.NativeEndian.AppendUint16(b, uint16(8+alignedLen(len(data))))
	b = binary.NativeEndian.AppendUint16(b, typ|unix.NLA_F_NESTED)
	b = binary.NativeEndian.AppendUint16(b, uint16(4+len(data)))
	b = append(b, 1, 0)
	binary.NativeEndian.PutUint16(b[len(b)-2:], 1)
	return appendPadding(append(b, data...), len(data))
}

func appendRawExpr(b []byte, name string, data func([]byte) []byte) []byte {
	return appendNested(appendString(b, unix.NFTA_EXPR_NAME, name), unix.NFTA_EXPR_DATA, data)
}

var errTruncated = errors.New("nft: a netlink message is cut short")

// eachAttr walks a list of attributes. Flags are taken off the type.
func eachAttr(b []byte, f func(typ uint16, data []byte)) error {
	for len(b) >= 4 {
		n := int(binary.NativeEndian.Uint16(b))
		if n < 4 || n > len(b) {
			return errTruncated
		}
		f(binary.NativeEndian.Uint16(b[2:])&0x3fff, b[4:n])
		b = b[min(alignedLen(n), len(b)):]
	}

	if len(b) != 0 {
		return errTruncated
	}

	return nil
}

// findAttr returns the attribute at a path of nested types, or nil if it is missing.
func findAttr(b []byte, path ...uint16) []byte {
	for _, want := range path {
		list := b
		b = nil
		_ = eachAttr(list, func(typ uint16, data []byte) { // what is cut short is missing
			if typ == want {
				b = data
			}
		})
	}

	return b
}

func decodeU32(b []byte) uint32 {
	if len(b) < 4 {
		return 0
	}
	return binary.BigEndian.Uint32(b)
}

func decodeU64(b []byte) uint64 {
	if len(b) < 8 {
		return 0
	}
	return binary.BigEndian.Uint64(b)
}

func decodeString(b []byte) string { return strings.TrimRight(string(b), "\x00") }

func keepFirstError(err *error, e error) {
	if *err == nil {
		*err = e
	}
}
