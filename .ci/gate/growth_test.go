package main

import (
	"go/types"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func TestANewNameNeedsACaller(t *testing.T) {
	old, _ := compile(t, "package p; type T struct { Old int }; type I interface { error }")
	now, _ := compile(t, `package p
		type T struct { Old, Field, private int }
		type I interface { error }
		func (*T) Method() {}
		func Function() {}`,
		"package q; const Constant = 1")

	releases := map[string][]*types.Package{"first": {old["p"]}}
	current := map[string]*publicPackage{"p": {types: now["p"]}, "q": {types: now["q"]}}

	const uses = "p.Function(); t := p.T{Field: q.Constant}; t.Method()"
	all := []string{"p: Function ", "p: T.Field ", "p: T.Method ", "q: Constant "}

	for _, c := range []struct {
		file, text string
		unused     []string
	}{
		{"examples/a/main.go", uses, nil},
		{"p/example_test.go", uses, nil},
		{"docs/parts/store.md", uses, nil},
		{"docs/parts/store.md", "other.Function(); t.Methods(); a Field, a Constant", all},
		{"p/p_test.go", uses, all},
		{"p/DESIGN.md", uses, all},
		{"cluster/node.go", uses, all},
		{"testdata/example_test.go", uses, all},
	} {
		var out strings.Builder
		err := checkGrowth(&out, fstest.MapFS{c.file: {Data: []byte(c.text)}}, current, releases)
		if (err == nil) != (c.unused == nil) {
			t.Errorf("%s gives the error %v", c.file, err)
		}
		expectChanges(t, slices.Collect(strings.Lines(out.String())), c.unused...)
	}
}
