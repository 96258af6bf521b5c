package kube

import (
	"bytes"
	"testing"
)

func FuzzEncodeEqualsPackageJSON(f *testing.F) {
	f.Add(`{"b": [1, -2.5e30, true, null, [], {}], "a": {"<\"\\": "\n\u2028é\u007f", "": "&"}}`)
	f.Add("\xff")
	f.Fuzz(func(t *testing.T, text string) {
		o, _ := Decode([]byte(text))
		value := []any{o.Object, text, []any(nil), map[string]any{text: Name{Name: text}}}
		var want bytes.Buffer
		writeByReflection(&want, value)
		if !bytes.Equal(Encode(value), want.Bytes()) {
			t.Errorf("got %s, want %s", Encode(value), &want)
		}
	})
}
