package kube

import (
	"bytes"
	"encoding/json"
	"reflect"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const storedMeta = `{"generateName":"a-","generation":2,"creationTimestamp":"2026-01-02T03:04:05Z",` +
	`"labels":{"b":"","a":"{"},"annotations":{"<":"é\n"},"ownerReferences":[{"kind":"A"}],"finalizers":["f"],` +
	`"managedFields":[{"manager":"\"m\"","operation":"Apply","apiVersion":"v1","time":"2026-01-02T03:04:05+01:00",` +
	`"fieldsType":"FieldsV1","fieldsV1":{"f:a":{"k:{\"name\":\"b\"}":{}}},"subresource":"status"},{}]}`

func TestStoredMetadataIsReadInOnePass(t *testing.T) {
	d := Decoder{compactScanner{data: []byte(storedMeta)}}
	if !d.Meta(new(metav1.ObjectMeta)) {
		t.Errorf("the decoder gives up before %s", d.data[d.at:])
	}
}

func TestMetadataHasNoFieldThatIsNotWritten(t *testing.T) {
	ofMeta := reflect.TypeFor[metav1.ObjectMeta]().NumField()
	ofManager := reflect.TypeFor[metav1.ManagedFieldsEntry]().NumField()
	if ofMeta != 15 || ofManager != 7 {
		t.Errorf("the types have %d and %d fields: add the new ones to writeMeta or writeManager", ofMeta, ofManager)
	}
}

func FuzzMetadataIsCodedAsByPackageJSON(f *testing.F) {
	for _, seed := range []string{
		storedMeta, `{}`, `null`, `{"generation":"1"}`, `{"Labels":{"a":"b"}}`, "{\"generateName\":\"\xff\"}",
		`{"name":"n","namespace":"s","selfLink":"/","uid":"u","resourceVersion":"7","creationTimestamp":null}`,
		`{"deletionTimestamp":"2026-01-02T03:04:05Z"}`, `{"deletionGracePeriodSeconds":0}`,
		`{"managedFields":[]}`, `{"managedFields":[{"fieldsV1":{ }}]}`, `{"managedFields":[{"fieldsV1":null}]}`,
		`{"managedFields":[{"time":"0001-01-01T00:00:00Z"}],"managedFields":[{"manager":"m"}]}`,
	} {
		f.Add([]byte(`{"metadata":` + seed + `}`))
	}

	type row struct{ Metadata metav1.ObjectMeta }
	readMember := func(r *row, d *Decoder, name []byte) bool {
		return string(name) == "metadata" && d.Meta(&r.Metadata)
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		var got, want row
		gotErr := DecodeRow(data, &got, readMember)
		wantErr := json.Unmarshal(data, &want)
		if (gotErr == nil) != (wantErr == nil) || !reflect.DeepEqual(got, want) {
			t.Fatalf("got %+v, %v; want %+v, %v", got, gotErr, want, wantErr)
		}

		var encoded bytes.Buffer
		writeByReflection(&encoded, &want.Metadata)
		if got := Encode(&want.Metadata); encoded.Len() > 0 && !bytes.Equal(got, encoded.Bytes()) {
			t.Errorf("got %s, want %s", got, &encoded)
		}
	})
}
