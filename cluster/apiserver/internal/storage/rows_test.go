package storage

import (
	"bytes"
	"encoding/json"
	"reflect"
	"testing"
)

func TestSideRowsAreCodedAsByPackageJSON(t *testing.T) {
	const entry = `{"manager":"m","fieldsV1":{"f:rest":{},"rest":{}},"subresource":"status"}`
	for _, row := range []string{
		`{"metadata":{}}`,
		`{"metadata":{"generation":2},"puts":3,"rest":{"fieldsV1":{"a":1}}}`,
		`{"metadata":{"annotations":{"rest":"{}"},"managedFields":[` + entry + `,` + entry + `]},"rest":{}}`,
		`{"metadata":{"managedFields":[` + entry + `]},"rest":[{"fieldsV1":{"a":1}}]}`,
		`{"metadata":{"managedFields":[{"manager":"without fields"},` + entry + `]},"rest":{"a":1}}`,
		`{"metadata":{"managedFields":[` + entry + `]},"rest":"text"}`,
		`{"metadata": {"generation": 2}, "rest": {"a": 1}}`,
		`{"metadata":{"managedFields":[{"fieldsV1":{"a"}}]}}`,
	} {
		var got, want Side
		gotErr := got.decode([]byte(row))
		wantErr := json.Unmarshal([]byte(row), &want)
		if (gotErr == nil) != (wantErr == nil) || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v; want %+v, %v", row, got, gotErr, want, wantErr)
		}

		if encoded, _ := json.Marshal(want); !bytes.Equal(want.encode(), encoded) {
			t.Errorf("got %s, want %s", want.encode(), encoded)
		}
	}
}
