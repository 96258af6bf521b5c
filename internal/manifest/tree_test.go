package manifest

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	k8sjson "sigs.k8s.io/json"
)

var plainDocuments = []string{
	`{}`, " {\n\t\"a\" : [ 1 , -20, 0, true, false, null, {}, [] ] ,\r\"b\":{\"c\":\"d\"}} ",
	`{"a":"<b>&\"\\\n\u00e9\ud800","é":"` + "\xff\x7f" + `"}`, `{"a":9223372036854775807}`,
}

func TestPlainDocumentsTakeTheFastWay(t *testing.T) {
	for _, text := range plainDocuments {
		if _, ok := decodePlainObject([]byte(text)); !ok {
			t.Errorf("%s is not plain", text)
		}
	}
}

// Hashes of stored templates depend on both directions.
func FuzzPlainJSON(f *testing.F) {
	for _, text := range append(plainDocuments,
		``, `{`, `[]`, `{} {}`, `{,}`, `{"a":1,}`, `{"a":[1,]}`, `{"a":[,1]}`, `{"a":[1 2]}`, `{"a" 1}`, `{"a":}`,
		`{"a":1,"a":1}`, `{"a":1,"\u0061":1}`, `{"a":1.0}`, `{"a":1e3}`, `{"a":01}`, `{"a":-0}`, `{"a":-}`, `{"a":+1}`,
		`{"a":9223372036854775808}`, `{"a":truer}`, `{"a":"\x"}`, `{"a":"`, `{"a":"\`, "{\"a\":\"\n\"}", `{"a":1"b":2}`,
		`{"a":`+strings.Repeat("[", 200)+strings.Repeat("]", 200)+`}`,
	) {
		f.Add([]byte(text))
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		var want map[string]any
		strict, err := k8sjson.UnmarshalStrict(data, &want)
		got, isPlain := decodePlainObject(data)
		if isPlain && (err != nil || len(strict) > 0 || !reflect.DeepEqual(got, want)) {
			t.Errorf("%q is decoded as %#v; want %#v, %v, %v", data, got, want, strict, err)
		}

		encoded, _ := json.Marshal(want)
		if got := AppendJSON(nil, want); !bytes.Equal(got, encoded) {
			t.Errorf("%q is encoded as %s; want %s", data, got, encoded)
		}
	})
}
