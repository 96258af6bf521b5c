package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"slices"
	"strings"
	"testing"
)

type world map[string]*types.Package

func (w world) Import(path string) (*types.Package, error) { return w[path], nil }

// compile checks the sources in order. Each is a package whose path is its name.
func compile(t *testing.T, sources ...string) world {
	t.Helper()
	w, fset := world{}, token.NewFileSet()
	for _, source := range sources {
		file, err := parser.ParseFile(fset, "", source, 0)
		if err != nil {
			t.Fatal(err)
		}
		w[file.Name.Name], err = (&types.Config{Importer: w}).Check(file.Name.Name, fset, []*ast.File{file}, nil)
		if err != nil {
			t.Fatal(err)
		}
	}

	return w
}

// changesOf compares one package of two worlds.
func changesOf(t *testing.T, path string, old, now []string) []string {
	t.Helper()
	before, after := compile(t, old...), compile(t, now...)

	return incompatibleChanges(before[path], after[path], after)
}

func expectChanges(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.EqualFunc(got, want, strings.HasPrefix) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestTypesMoveBehindAliases(t *testing.T) {
	const moved = `
		type Running struct { Name string; Mode Mode; Rows *Table[int] }
		func (*Running) Ready(Mode) error { return nil }
		type Mode int
		const Loopback Mode = 1
		type Table[T any] struct{}
		func (*Table[T]) Put(T) {}
		`

	const stays = `
		type Config struct { Run func(*Running) error }
		`
	const aliases = `package cluster; import "runner"
		type Running = runner.Pod
		type Mode = runner.Mode
		const Loopback = runner.Loopback
		type Table[T any] = runner.Table[T]
		`

	const user = `package user; import "cluster"; func Start(*cluster.Running) {}`
	old := []string{"package cluster" + moved + stays, user}
	for name, c := range map[string]struct {
		from, to string
		want     []string
	}{
		"unchanged":              {},
		"field added":            {"Name string;", "Name, Node string;", nil},
		"field removed":          {"Name string;", "", []string{"Running.Name: removed"}},
		"field changed":          {"Name string", "Name int", []string{"Running.Name: changed"}},
		"method removed":         {"Ready", "ready", []string{"Running.Ready: removed"}},
		"method changed":         {"Ready(Mode)", "Ready(int)", []string{"Running.Ready: changed"}},
		"generic method removed": {"Put", "put", []string{"Table.Put: removed"}},
		"generic method changed": {"Put(T)", "Put(*T)", []string{"Table.Put: changed"}},
		"type argument changed":  {"Table[int]", "Table[bool]", []string{"Running.Rows: changed"}},
		"constant changed":       {"= 1", "= 2", []string{"Loopback: value changed"}},
	} {
		t.Run(name, func(t *testing.T) {
			runner := strings.ReplaceAll(strings.Replace(moved, c.from, c.to, 1), "Running", "Pod")
			now := []string{"package runner" + runner, aliases + stays, user}
			expectChanges(t, changesOf(t, "cluster", old, now), c.want...)
			expectChanges(t, changesOf(t, "user", old, now))
		})
	}

	t.Run("a copy instead of an alias", func(t *testing.T) {
		now := []string{
			"package runner" + moved,
			`package cluster; import "runner"` + moved + `type Config struct { Run func(*runner.Running) error }`,
		}
		expectChanges(t, changesOf(t, "cluster", old, now), "Config.Run: changed")
	})
}

func TestIncompatibleChanges(t *testing.T) {
	for _, c := range []struct{ old, now, want string }{
		{"func F(a int) {}", "func F(b int) {}; func G() {}", ""},
		{"func F() {}", "var F func()", ""},
		{"var F func()", "func F() {}", "F: changed"},
		{"func F() {}", "", "F: removed"},
		{"func F([]int) {}", "func F(...int) {}", "F: changed"},
		{"func F() (e error) { return }", "func F() (e any) { return }", "F: changed"},
		{"func F[T any](T) {}", "func F[T comparable](T) {}", "F: changed"},
		{"func F[T ~int | ~string]() {}", "func F[T ~int]() {}", "F: changed"},
		{"func F[K, V any](K) {}", "func F[K, V any](V) {}", "F: changed"},
		{"var V map[string]chan [2]int", "var V map[string]chan [3]int", "V: changed"},
		{"var V chan int", "var V <-chan int", "V: changed"},
		{"var V struct{ A int }", "var V struct{ B int }", "V: changed"},
		{"const C = 1", "const C int = 1", "C: changed"},
		{`const C = "a"`, `const C = "b"`, "C: value changed"},
		{"type T int", "type T string", "T: changed"},
		{"type T int", "type T = int", "T: is no defined type"},
		{"type T struct{}", "type T int", "T: is no struct"},
		{"type T struct{ a int }", "type T struct{ a []int }", "T: is not comparable"},
		{"type T struct{ A int }", "type T struct{ u }; type u struct{ A int }", "T.A: moved into u"},
		{"type T struct{ *u }; type u struct{ A int }", "type T struct{ *u }; type u struct{}", "T.A: removed"},
		{"type T struct{}; func (*T) M() {}", "type T struct{ u }; type u struct{}; func (*u) M() {}", ""},
		{"type T struct{}; func (T) M() {}", "type T struct{}; func (*T) M() {}", "T.M: removed"},
		{"type T[A any] struct{}", "type T[A, B any] struct{}", "T: its type parameters"},
		{"type T struct{}", "type T[A any] struct{}", "T: its type parameters"},
		{"type I interface{ M() }", "type I interface{}", "I.M: removed"},
		{"type I interface{ M() }", "type I interface{ M(); n() }", "I.n: added"},
		{"type I interface{ m() }", "type I interface{ m(); N() }", ""},
		{"type u struct{ A int }; var V u", "type w struct{ A int }; var V w", ""},
		{"type u struct{ A int }; var V u", "type w struct{ B int }; var V w", "u.A: removed"},
		{"type A int; type B int; var V A", "type A int; type B int; var V B", "V: changed"},
	} {
		t.Run(c.old+" to "+c.now, func(t *testing.T) {
			got := changesOf(t, "p", []string{"package p; " + c.old}, []string{"package p; " + c.now})
			expectChanges(t, got, slices.DeleteFunc([]string{c.want}, func(s string) bool { return s == "" })...)
		})
	}
}
