package kube

import (
	"bytes"
	"encoding/json"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Each object that is read from the store has its metadata decoded, and encoded again with its version. By reflection,
// that would be a third of a list.

// Meta reads metadata as rows have it, without the name and the version.
func (d *Decoder) Meta(meta *metav1.ObjectMeta) bool {
	return d.Object(func(name []byte) bool {
		switch string(name) {
		case "generateName":
			return d.Text(&meta.GenerateName)
		case "generation":
			return d.Value(&meta.Generation)
		case "creationTimestamp":
			return d.readTime(&meta.CreationTimestamp)
		case "deletionTimestamp":
			return d.Value(&meta.DeletionTimestamp)
		case "deletionGracePeriodSeconds":
			return d.Value(&meta.DeletionGracePeriodSeconds)
		case "labels":
			return d.Value(&meta.Labels)
		case "annotations":
			return d.Value(&meta.Annotations)
		case "ownerReferences":
			return d.Value(&meta.OwnerReferences)
		case "finalizers":
			return d.Value(&meta.Finalizers)
		case "managedFields":
			return meta.ManagedFields == nil && d.readManagedFields(meta)
		}
		return false
	})
}

func (d *Decoder) readManagedFields(meta *metav1.ObjectMeta) bool {
	meta.ManagedFields = []metav1.ManagedFieldsEntry{}

	return d.sequence('[', ']', func() bool {
		meta.ManagedFields = append(meta.ManagedFields, metav1.ManagedFieldsEntry{})
		return d.readManager(&meta.ManagedFields[len(meta.ManagedFields)-1])
	})
}

func (d *Decoder) readManager(entry *metav1.ManagedFieldsEntry) bool {
	return d.Object(func(name []byte) bool {
		switch string(name) {
		case "manager":
			return d.Text(&entry.Manager)
		case "operation":
			return d.Text((*string)(&entry.Operation))
		case "apiVersion":
			return d.Text(&entry.APIVersion)
		case "time":
			entry.Time = new(metav1.Time)
			return d.readTime(entry.Time)
		case "fieldsType":
			return d.Text(&entry.FieldsType)
		case "fieldsV1":
			entry.FieldsV1 = new(metav1.FieldsV1)
			return d.readFields(entry.FieldsV1)
		case "subresource":
			return d.Text(&entry.Subresource)
		}
		return false
	})
}

func (d *Decoder) readFields(into *metav1.FieldsV1) bool {
	var encoded json.RawMessage
	if !d.Raw(&encoded) || encoded[0] != '{' {
		return false
	}

	into.SetRawBytes(encoded)
	return true
}

func (d *Decoder) readTime(into *metav1.Time) bool {
	var encoded json.RawMessage
	if !d.Raw(&encoded) || encoded[0] != '"' || into.Time.UnmarshalJSON(encoded) != nil {
		return false
	}

	into.Time = into.Local()
	return true
}

// writeMeta writes the same bytes as package json.
func writeMeta(b *bytes.Buffer, meta *metav1.ObjectMeta) {
	if meta == nil || meta.DeletionTimestamp != nil || meta.DeletionGracePeriodSeconds != nil {
		writeByReflection(b, meta)
		return
	}

	b.WriteByte('{')
	writeTextMember(b, "name", meta.Name)
	writeTextMember(b, "generateName", meta.GenerateName)
	writeTextMember(b, "namespace", meta.Namespace)
	writeTextMember(b, "selfLink", meta.GetSelfLink())
	writeTextMember(b, "uid", string(meta.UID))
	writeTextMember(b, "resourceVersion", meta.ResourceVersion)

	if meta.Generation != 0 {
		writeMember(b, "generation", meta.Generation)
	}
	if !meta.CreationTimestamp.IsZero() {
		writeMember(b, "creationTimestamp", &meta.CreationTimestamp)
	}
	if len(meta.Labels) > 0 {
		writeMember(b, "labels", meta.Labels)
	}
	if len(meta.Annotations) > 0 {
		writeMember(b, "annotations", meta.Annotations)
	}
	if len(meta.OwnerReferences) > 0 {
		writeMember(b, "ownerReferences", meta.OwnerReferences)
	}
	if len(meta.Finalizers) > 0 {
		writeMember(b, "finalizers", meta.Finalizers)
	}
	if len(meta.ManagedFields) > 0 {
		writeName(b, "managedFields")
		writeItems(b, meta.ManagedFields, writeManager)
	}

	b.WriteByte('}')
}

func writeManager(b *bytes.Buffer, entry metav1.ManagedFieldsEntry) {
	b.WriteByte('{')
	writeTextMember(b, "manager", entry.Manager)
	writeTextMember(b, "operation", string(entry.Operation))
	writeTextMember(b, "apiVersion", entry.APIVersion)
	if entry.Time != nil {
		writeMember(b, "time", entry.Time)
	}

	writeTextMember(b, "fieldsType", entry.FieldsType)
	if fields := entry.FieldsV1.GetRawBytes(); isCompact(fields) {
		writeName(b, "fieldsV1")
		b.Write(fields)
	} else if entry.FieldsV1 != nil {
		writeMember(b, "fieldsV1", entry.FieldsV1)
	}

	writeTextMember(b, "subresource", entry.Subresource)
	b.WriteByte('}')
}

func writeTime(b *bytes.Buffer, t *metav1.Time) {
	if t.IsZero() {
		b.WriteString("null")
		return
	}

	b.WriteByte('"')
	b.Write(t.UTC().AppendFormat(b.AvailableBuffer(), time.RFC3339))
	b.WriteByte('"')
}

func writeMember(b *bytes.Buffer, name string, value any) {
	writeName(b, name)
	writeValue(b, value)
}

// writeTextMember leaves out an empty text.
func writeTextMember(b *bytes.Buffer, name, text string) {
	if text != "" {
		writeName(b, name)
		writeString(b, text)
	}
}
