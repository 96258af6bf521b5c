package main

import (
	"go/types"
	"strings"
	"testing"
)

func TestAddedNamesArePrinted(t *testing.T) {
	old, _ := compile(t, "package p; type T struct { Old int }; type I interface { error }")
	now, _ := compile(t, `package p
		type T struct { Old, Field, private int }
		type I interface { error }
		func (*T) Method() {}
		func Function() {}`,
		"package q; const Constant = 1")

	releases := map[string][]*types.Package{"first": {old["p"]}}
	current := map[string]*publicPackage{"p": {types: now["p"]}, "q": {types: now["q"]}}

	var out strings.Builder
	printAdded(&out, current, releases)
	if want := "added: p.Function\nadded: p.T.Field\nadded: p.T.Method\nadded: q.Constant\n"; out.String() != want {
		t.Errorf("got\n%swant\n%s", &out, want)
	}
}
