package main

import (
	"strings"
	"testing"
)

func TestAddedNamesArePrinted(t *testing.T) {
	old := compile(t, "package p; type T struct { Old int }; type I interface { error }")
	now := compile(t, `package p
		type T struct { Old, Field, private int }
		type I interface { error }
		func (*T) Method() {}
		func Function() {}`,
		"package q; const Constant = 1")

	var out strings.Builder
	printAdded(&out, old, now)
	if want := "added: p.Function\nadded: p.T.Field\nadded: p.T.Method\nadded: q.Constant\n"; out.String() != want {
		t.Errorf("got\n%swant\n%s", &out, want)
	}
}
