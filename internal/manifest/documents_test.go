package manifest

import (
	"fmt"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

func anyKind(TypeMeta) string { return "" }

func TestWholeNumbersInJSON(t *testing.T) {
	const in, want = `{"a":[2.0,-3e1,2.5,1e400,7,"4.0\\",true],"b\"5.0":1.00}`,
		`{"a":[2,-30,2.5,1e400,7,"4.0\\",true],"b\"5.0":1}`
	for _, text := range []string{in, in + "\n" + in} {
		for o, err := range Parse("f", []byte(text), yaml.YAMLToJSONStrict, anyKind) {
			if err != nil || string(o.Data) != want {
				t.Errorf("%s, %v; want %s", o.Data, err, want)
			}
		}
	}

	var into struct{ N int }
	if faults := fmt.Sprint(Decode([]byte(`{"N":2.0}`), &into)); !strings.Contains(faults, "2.0") {
		t.Errorf("the fault hides what is wrong: %s", faults)
	}
}

func TestFaultyDocumentsCostLinearTime(t *testing.T) {
	text := strings.Repeat("---\na: 1\na: 2\n---\n@\n", 200)
	parsed := 0
	counting := func(document []byte) ([]byte, error) {
		parsed += len(document)
		return yaml.YAMLToJSONStrict(document)
	}

	var errs []string
	for _, err := range Parse("f", []byte(text), counting, anyKind) {
		errs = append(errs, err.Error())
	}

	if parsed > 2*len(text) {
		t.Errorf("%d bytes were parsed for %d", parsed, len(text))
	}
	if len(errs) != 400 || !strings.HasPrefix(errs[398], "f:997: yaml: line 998: key") ||
		!strings.HasPrefix(errs[399], "f:1000: yaml: line 1000: found") {
		t.Errorf("%d errors, the last %q", len(errs), errs[len(errs)-2:])
	}
}
