package kube

import (
	"bytes"
	"encoding/json"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func FuzzIsCompact(f *testing.F) {
	for _, seed := range []string{
		`{"a":{"b":[1,-2.5e+3,true,false,null,"\u00e9\n\\"]},"c":{}}`, `[]`, `""`, ``, `{`, `[1,]`, `{"a"}`, `{"a":`,
		`{"a":1,}`, `01`, `1.`, `nul`, `"\x"`, `"\u12g4"`, `"\u12`, `"\`, "\"\n\"", `{}{}`, `[1 ]`, `{1:2}`, `[}`,
	} {
		f.Add([]byte(seed))
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		var compacted bytes.Buffer
		want := json.Compact(&compacted, data) == nil && bytes.Equal(compacted.Bytes(), data)

		if got := isCompact(data); got != want && len(data) < 2*MaxDepth {
			t.Errorf("%q: got %v", data, got)
		}
	})
}

func TestMetadataIsEncodedAsByPackageJSON(t *testing.T) {
	fields := metav1.NewFieldsV1(`{"f:a":{"k:{\"name\":\"b\"}":{}}}`)
	whole := metav1.ManagedFieldsEntry{Manager: "m", Time: new(metav1.Now()), FieldsV1: fields, Subresource: "status"}

	for _, meta := range []*metav1.ObjectMeta{
		nil,
		{},
		{ManagedFields: []metav1.ManagedFieldsEntry{{FieldsV1: fields}}},
		{Name: "{", Finalizers: []string{"f"}, ManagedFields: []metav1.ManagedFieldsEntry{whole, whole}},
		{ManagedFields: []metav1.ManagedFieldsEntry{whole, {Manager: "without fields"}}},
		{ManagedFields: []metav1.ManagedFieldsEntry{{FieldsV1: metav1.NewFieldsV1("{\n}")}}},
	} {
		want, err := json.Marshal(meta)
		if got := Encode(meta); err != nil || !bytes.Equal(got, want) {
			t.Errorf("got %s, want %s, %v", got, want, err)
		}
	}
}

func TestSharingEntryIsLikeAWholeOne(t *testing.T) {
	before, shared, after := `{"kind":"Pod","spec":`, []byte(`{"a":1`), `,"b":2},"status":{}}`
	sharing := NewSharingEntry(&metav1.ObjectMeta{Name: "p"}, 7, []byte(before), shared, []byte(after))
	whole := NewEntry(&metav1.ObjectMeta{Name: "p"}, 7, []byte(before+string(shared)+after))

	for _, version := range []Version{whole.Version, 0, 1 << 40} {
		got, want := sharing.At(version), whole.At(version)
		if !bytes.Equal(got.JSON(), want.JSON()) || got.Size() != len(want.JSON()) {
			t.Errorf("got %s of %d bytes, want %s", got.JSON(), got.Size(), want.JSON())
		}
		if &got.Parts()[1][0] != &shared[0] {
			t.Errorf("the entry at version %v has a copy of the shared bytes", version)
		}
	}
}

func TestAnEntryLosesOnlyItsOwnType(t *testing.T) {
	for members, want := range map[string]string{
		`{}`:                             ``,
		`{"kind":"A","apiVersion":"v1"}`: ``,
		`{"a":1,"kind":"A"}`:             `,"a":1`,
		`{"a":",\"kind\":","apiVersion":"v1","b":{"c":1,"kind":"B"},"kind":"A","kinds":2}`: `,"a":",\"kind\":","b":{"c":1,"kind":"B"},"kinds":2`,
	} {
		e := NewEntry(&metav1.ObjectMeta{Name: "p"}, 7, []byte(members)).At(0)
		if got := bytes.Join(e.AppendWithoutType(nil), nil); string(got) != `{"metadata":{"name":"p"}`+want+"}" {
			t.Errorf("%s: got %s", members, got)
		}
	}
}
