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
func Encode(value any) []byte {
	b := encodeBuffers.Get().(*bytes.Buffer)
	defer encodeBuffers.Put(b)
	b.Reset()
	writeValue(b, value)
	return bytes.Clone(b.Bytes())
}

// writeValue walks decoded JSON itself, since package json allocates for each member of a map.
func writeValue(b *bytes.Buffer, value any) {
	switch v := value.(type) {
	case map[string]any:
		writeMembers(b, v)
	case []any:
		writeItems(b, v)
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
	default:
		writeByReflection(b, v)
	}
}

func writeMembers(b *bytes.Buffer, members map[string]any) {
	if members == nil {
		b.WriteString("null")
		return
	}

	names := make([]string, 0, 16)
	for name := range members {
		names = append(names, name)
	}

	slices.Sort(names)
	b.WriteByte('{')
	for i, name := range names {
		if i > 0 {
			b.WriteByte(',')
		}
		writeString(b, name)
		b.WriteByte(':')
		writeValue(b, members[name])
	}

	b.WriteByte('}')
}

func writeItems(b *bytes.Buffer, items []any) {
	if items == nil {
		b.WriteString("null")
		return
	}

	b.WriteByte('[')
	for i, item := range items {
		if i > 0 {
			b.WriteByte(',')
		}
		writeValue(b, item)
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

// writeMeta writes the managed fields itself. They are the last member of the metadata, and most of its bytes.
func writeMeta(b *bytes.Buffer, meta *metav1.ObjectMeta) {
	isUnusual := func(entry metav1.ManagedFieldsEntry) bool { return !isCompact(entry.FieldsV1.GetRawBytes()) }
	if meta == nil || len(meta.ManagedFields) == 0 || slices.ContainsFunc(meta.ManagedFields, isUnusual) {
		writeByReflection(b, meta)
		return
	}

	others := *meta
	others.ManagedFields = nil
	writeByReflection(b, &others)
	reopenObject(b)

	b.WriteString(`"managedFields":[`)
	for i, entry := range meta.ManagedFields {
		if i > 0 {
			b.WriteByte(',')
		}
		writeManagedFields(b, entry)
	}

	b.WriteString("]}")
}

func writeManagedFields(b *bytes.Buffer, entry metav1.ManagedFieldsEntry) {
	first := entry
	first.FieldsV1 = nil
	first.Subresource = ""
	writeByReflection(b, &first)
	reopenObject(b)

	b.WriteString(`"fieldsV1":`)
	b.Write(entry.FieldsV1.GetRawBytes())
	if entry.Subresource != "" {
		b.WriteString(`,"subresource":`)
		writeString(b, entry.Subresource)
	}

	b.WriteByte('}')
}

// reopenObject lets another member follow in the object that has just been written.
func reopenObject(b *bytes.Buffer) {
	b.Truncate(b.Len() - len("}"))
	if !bytes.HasSuffix(b.Bytes(), []byte("{")) {
		b.WriteByte(',')
	}
}

func writeByReflection(b *bytes.Buffer, value any) {
	e := json.NewEncoder(b)
	e.SetEscapeHTML(false)
	if e.Encode(value) == nil {
		b.Truncate(b.Len() - len("\n"))
	}
}
