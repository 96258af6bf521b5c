package kube

import (
	"bytes"
	"encoding/json"
	"slices"
	"strconv"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

var encodeBuffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// Encode returns the JSON of a value that is known to have one: that of package json, without its escapes for HTML.
func Encode(value any) []byte { return encodeAfter("", value, 0) }

// encodeAfter returns a prefix and the JSON of a value, with room for so many further bytes.
func encodeAfter(prefix string, value any, room int) []byte {
	b := encodeBuffers.Get().(*bytes.Buffer)
	defer encodeBuffers.Put(b)

	b.Reset()
	b.WriteString(prefix)
	writeValue(b, value)
	return append(make([]byte, 0, b.Len()+room), b.Bytes()...)
}

// writeValue walks decoded JSON itself, since package json allocates for each member of a map.
func writeValue(b *bytes.Buffer, value any) {
	switch v := value.(type) {
	case map[string]any:
		writeMembers(b, v, writeValue)
	case map[string]string:
		writeMembers(b, v, writeString)
	case []any:
		writeItems(b, v, writeValue)
	case string:
		writeString(b, v)
	case int64:
		b.Write(strconv.AppendInt(b.AvailableBuffer(), v, 10))
	case bool:
		b.Write(strconv.AppendBool(b.AvailableBuffer(), v))
	case json.RawMessage:
		writeEncoded(b, v)
	case *metav1.ObjectMeta:
		writeMeta(b, v)
	case *metav1.Time:
		writeTime(b, v)
	default:
		writeByReflection(b, v)
	}
}

func writeMembers[T any](b *bytes.Buffer, members map[string]T, write func(*bytes.Buffer, T)) {
	if members == nil {
		b.WriteString("null")
		return
	}
	if len(members) == 0 { // as most of the managed fields are
		b.WriteString("{}")
		return
	}

	names := make([]string, 0, 16)
	for name := range members {
		names = append(names, name)
	}

	slices.Sort(names)
	b.WriteByte('{')
	for _, name := range names {
		writeName(b, name)
		write(b, members[name])
	}

	b.WriteByte('}')
}

// writeName begins a member of the object that is being written.
func writeName(b *bytes.Buffer, name string) {
	if isFirst := b.Bytes()[b.Len()-1] == '{'; !isFirst {
		b.WriteByte(',')
	}

	writeString(b, name)
	b.WriteByte(':')
}

func writeItems[T any](b *bytes.Buffer, items []T, write func(*bytes.Buffer, T)) {
	if items == nil {
		b.WriteString("null")
		return
	}

	b.WriteByte('[')
	for i, item := range items {
		if i > 0 {
			b.WriteByte(',')
		}
		write(b, item)
	}

	b.WriteByte(']')
}

// writeString leaves all escaping to package json.
func writeString(b *bytes.Buffer, text string) {
	for _, c := range []byte(text) {
		if c < ' ' || c > '~' || c == '"' || c == '\\' {
			writeByReflection(b, text)
			return
		}
	}
	b.WriteByte('"')
	b.WriteString(text)
	b.WriteByte('"')
}

// writeEncoded spares package json the compaction of a value that is compact already.
func writeEncoded(b *bytes.Buffer, encoded json.RawMessage) {
	if isCompact(encoded) {
		b.Write(encoded)
	} else {
		writeByReflection(b, encoded)
	}
}

func writeByReflection(b *bytes.Buffer, value any) {
	e := json.NewEncoder(b)
	e.SetEscapeHTML(false)
	if e.Encode(value) == nil {
		b.Truncate(b.Len() - len("\n"))
	}
}
