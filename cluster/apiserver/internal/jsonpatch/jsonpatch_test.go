package jsonpatch

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// nest returns a value within lists.
func nest(levels int, value string) string {
	return strings.Repeat("[", levels) + value + strings.Repeat("]", levels)
}

func TestWorkIsBounded(t *testing.T) {
	document := []byte(`{"large":"` + strings.Repeat("x", 200<<10) + `","deep":` + nest(1000, "1") + `}`)
	at := func(levels int) string { return "/deep" + strings.Repeat("/0", levels) }
	copying := fmt.Sprintf(`{"op":"copy","from":%q,"path":"/b"}`, at(200))
	moving := fmt.Sprintf(`{"op":"move","from":%q,"path":%[1]q}`, at(200))
	repeat := func(operation string, count int) string { return strings.Repeat(operation+",", count-1) + operation }

	for name, row := range map[string]struct {
		operations string
		want       error
	}{
		"a path":       {fmt.Sprintf(`{"op":"remove","path":%q}`, at(200)), nil},
		"a deep path":  {fmt.Sprintf(`{"op":"remove","path":%q}`, at(900)), errTooMuchWork},
		"a deep from":  {fmt.Sprintf(`{"op":"copy","from":%q,"path":"/b"}`, at(900)), errTooMuchWork},
		"a deep test":  {`{"op":"test","path":"/deep","value":` + nest(1000, "1") + `}`, errTooMuchWork},
		"a few copies": {repeat(copying, 2), nil},
		"many copies":  {repeat(copying, 4), errTooMuchWork},
		"a few moves":  {repeat(moving, 2), nil},
		"many moves":   {repeat(moving, 4), errTooMuchWork},
		"a large value with a path": {
			fmt.Sprintf(`{"op":"add","path":%q,"value":%q}`, at(500), strings.Repeat("x", 200<<10)), errTooMuchWork,
		},
		"many plain operations": {repeat(`{"op":"add","path":"/b","value":1}`, 1000), nil},
	} {
		patch, err := Decode([]byte("[" + row.operations + "]"))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}

		if _, err := patch.Apply(document); !errors.Is(err, row.want) {
			t.Errorf("%s: got %.200v, want %v", name, err, row.want)
		}
	}
}
