package repotest

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"
)

// frozenAPIs are the types and packages that do not grow. A count is enough, since the gate lets no released name go.
var frozenAPIs = []struct {
	dir, prefix string
	names       int
	advice      string
}{
	{"cluster", "Node.", 58, "build the ability in a package beside cluster, or in an internal one"},
	{"cluster", "Attachment.", 20, "connect the addon through an internal package"},
	{"cluster/runner", "Running.", 41, "connect the runner through an internal package"},
	{"cluster/state", "ExecOptions.", 7, "add the option to package session"},
	{"cluster/nodestats", "", 113, "use an internal package"},
	{"cluster/workload", "Pod.", 125, "raise the number only for a field that Kubernetes' pods have"},
}

func TestFrozenAPIsDoNotGrow(t *testing.T) {
	enterRoot(t)
	_, all := sources(t)

	for _, frozen := range frozenAPIs {
		names := map[string]bool{} // the files for several systems may declare one name
		for _, s := range all {
			if s.dir != frozen.dir {
				continue
			}
			for _, name := range listExportedNames(s.file) {
				if strings.HasPrefix(name, frozen.prefix) {
					names[name] = true
				}
			}
		}

		if len(names) != frozen.names {
			t.Errorf("%s.%s* has %d exported names, and is frozen at %d: %s",
				frozen.dir, frozen.prefix, len(names), frozen.names, frozen.advice)
		}
	}
}

// listExportedNames returns what a file exports. Fields and methods have the form "Type.Name".
func listExportedNames(file *ast.File) (names []string) {
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.File, *ast.GenDecl:
			return true
		case *ast.ValueSpec:
			names = appendExported(names, "", n.Names...)
		case *ast.TypeSpec:
			if n.Name.IsExported() {
				names = append(names, n.Name.Name)
				names = appendMembers(names, n)
			}
		case *ast.FuncDecl:
			if n.Recv == nil {
				names = appendExported(names, "", n.Name)
			} else if receiver := nameType(n.Recv.List[0].Type); ast.IsExported(receiver) {
				names = appendExported(names, receiver+".", n.Name)
			}
		}
		return false
	})

	return names
}

// appendMembers also counts a private type that is embedded, since that may bring exported members.
func appendMembers(names []string, spec *ast.TypeSpec) []string {
	var members []*ast.Field
	switch t := spec.Type.(type) {
	case *ast.StructType:
		members = t.Fields.List
	case *ast.InterfaceType:
		members = t.Methods.List
	}

	prefix := spec.Name.Name + "."
	for _, member := range members {
		if len(member.Names) == 0 {
			names = append(names, prefix+nameType(member.Type))
		}
		names = appendExported(names, prefix, member.Names...)
	}

	return names
}

func appendExported(names []string, prefix string, declared ...*ast.Ident) []string {
	for _, id := range declared {
		if id.IsExported() {
			names = append(names, prefix+id.Name)
		}
	}
	return names
}

func nameType(t ast.Expr) string { return strings.TrimPrefix(types.ExprString(t), "*") }

func TestListExportedNames(t *testing.T) {
	s, err := parseGoFile("x.go", `package p
		const A, b = 1, 2
		type T struct { F, g int; *inner }
		func (*T) M() { var Local int }
		type inner struct { H int }
		func (inner) N()
		type I interface { O() }
		func P()`)
	if err != nil {
		t.Fatal(err)
	}

	want := strings.Fields("A T T.F T.inner T.M I I.O P")
	if got := listExportedNames(s.file); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
