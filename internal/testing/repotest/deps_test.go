package repotest

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// These tests check the source tree against the rules that CONTRIBUTING.md explains: which imports are allowed, how
// many modules each package may link, and which calls are forbidden.

const module = "github.com/clusterparts/clusterparts"

// linked is the number of modules that each package may link, excluding this module. go-metrics counts twice: at the
// version in heldVersions, hashicorp/go-metrics forwards to armon/go-metrics.
var linked = map[string]int{
	"":                     2,
	"raftstore":            15,
	"membership":           17,
	"scheduler":            2,
	"scheduler/loop":       2,
	"service":              2,
	"service/announce":     7,
	"service/proxy":        10,
	"service/gateway":      6,
	"service/gateway/kube": 6,
	"dns":                  6,
	"netpolicy":            10,
	"netpolicy/zones":      8,
	"raftstore/table":      15,
	"raftstore/client":     15,
	"raftstore/shards":     15,
}

const linkedTogether = 30

// linkedAbove is the same for the packages above the parts.
var linkedAbove = map[string]int{"cluster/workload": 16, "cluster": 31}

// parts are the packages that never import one another. Each includes its subpackages.
var parts = []string{"raftstore", "membership", "scheduler", "service", "dns", "netpolicy"}

type listed struct {
	ImportPath string
	Standard   bool
	Module     *struct{ Path string }
	Imports    []string
	Deps       []string // direct and indirect
}

// golist runs go list for Linux, regardless of the host system.
func golist(t *testing.T, args ...string) []listed {
	t.Helper()
	cmd := exec.CommandContext(t.Context(),
		need.Program(t, "go"), append([]string{"list", "-json=ImportPath,Standard,Module,Imports,Deps"}, args...)...)
	cmd.Env = append(os.Environ(), "GOOS=linux", "GOARCH=amd64", "CGO_ENABLED=0")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list %v: %v\n%s", args, err, &stderr)
	}

	var all []listed
	for dec := json.NewDecoder(bytes.NewReader(out)); dec.More(); {
		var p listed
		if err := dec.Decode(&p); err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}

	return all
}

// modulesOf returns the modules that pkgs link, excluding this one. graph holds all packages by import path.
func modulesOf(t *testing.T, graph map[string]listed, pkgs ...string) []string {
	t.Helper()
	set := map[string]bool{}
	for _, pkg := range pkgs {
		if _, ok := graph[pkg]; !ok {
			t.Fatalf("there is no package %s", pkg)
		}
		for _, dep := range graph[pkg].Deps {
			if m := graph[dep].Module; m != nil && m.Path != module {
				set[m.Path] = true
			}
		}
	}

	return slices.Sorted(maps.Keys(set))
}

func TestLinkedModules(t *testing.T) {
	enterRoot(t)
	graph := map[string]listed{}
	for _, p := range golist(t, "-deps", "./...") {
		graph[p.ImportPath] = p
	}

	var all []string
	for p, limit := range linked {
		pkg := strings.TrimSuffix(module+"/"+p, "/")
		all = append(all, pkg)
		if got := modulesOf(t, graph, pkg); len(got) > limit {
			t.Errorf("%s links %d modules, at most %d: %v", pkg, len(got), limit, got)
		}
	}

	if got := modulesOf(t, graph, all...); len(got) > linkedTogether {
		t.Errorf("all packages link %d modules, at most %d: %v", len(got), linkedTogether, got)
	}

	for p, limit := range linkedAbove {
		if got := modulesOf(t, graph, module+"/"+p); len(got) > limit {
			t.Errorf("%s links %d modules, at most %d: %v", p, len(got), limit, got)
		}
	}
}

// part is the part that the import path belongs to, or "".
func part(path string) string {
	rel, ok := strings.CutPrefix(path, module+"/")
	if !ok {
		return ""
	}
	first, _, _ := strings.Cut(rel, "/")
	if slices.Contains(parts, first) {
		return first
	}
	return ""
}

// isAboveParts reports whether a package is cluster or one below it, which wire the parts together.
func isAboveParts(path string) bool { return strings.HasPrefix(path+"/", module+"/cluster/") }

func TestPartsImportNoneOfEachOther(t *testing.T) {
	enterRoot(t)
	for _, p := range golist(t, module+"/...") {
		rel := strings.TrimPrefix(strings.TrimPrefix(p.ImportPath, module), "/")
		if strings.HasPrefix(rel, "examples/") {
			continue
		}

		for _, i := range p.Imports {
			switch of := part(i); {
			case isAboveParts(i) && !isAboveParts(p.ImportPath):
				t.Errorf("%s imports %s, which stands above it", p.ImportPath, i)
			case of != "" && of != part(p.ImportPath) && !isAboveParts(p.ImportPath):
				t.Errorf("%s imports %s: the parts import none of each other, and root and internal import no part",
					p.ImportPath, i)
			case strings.HasPrefix(i, module+"/examples/"):
				t.Errorf("%s imports the example %s", p.ImportPath, i)
			case i == "testing" && !forTests(rel):
				t.Errorf("%s imports testing: every user would link it", p.ImportPath)
			}
		}
	}
}

// TestGlueLinksNoNode keeps cluster's node out of the programs that join the parts themselves.
func TestGlueLinksNoNode(t *testing.T) {
	enterRoot(t)
	allowed := []string{"/cluster/glue", "/cluster/internal/base/claimstore", "/cluster/internal/base/storeoffer"}

	for _, p := range golist(t, "./cluster/glue", "./examples/mini") {
		for _, dep := range p.Deps {
			if isAboveParts(dep) && !slices.Contains(allowed, strings.TrimPrefix(dep, module)) {
				t.Errorf("%s links %s", p.ImportPath, dep)
			}
		}
	}
}

// forTests reports whether a package is used only by tests.
func forTests(rel string) bool {
	return strings.HasSuffix(rel, "test") || strings.HasPrefix(rel, "internal/testing/") || rel == "internal/memnet"
}

// source is one file of the module. Tests and nested modules are excluded.
type source struct {
	rel  string // slash-separated, from the root of the module
	dir  string
	file *ast.File
}

func sources(t *testing.T) (*token.FileSet, []source) {
	t.Helper()
	all, err := parseSources()
	if err != nil {
		t.Fatal(err)
	}
	if len(all) == 0 {
		t.Fatal("no source found")
	}
	return sourcePositions, all
}

var sourcePositions = token.NewFileSet()

// parseSources parses the module once for all tests.
var parseSources = sync.OnceValues(func() (all []source, err error) {
	err = filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		name := d.Name()
		if d.IsDir() {
			if path != "." {
				if _, err := os.Stat(filepath.Join(path, "go.mod")); err == nil {
					return fs.SkipDir
				}
			}
			if name == "testdata" || (strings.HasPrefix(name, ".") && path != ".") {
				return fs.SkipDir
			}
			return nil
		}

		if !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go") {
			return nil
		}

		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}

		f, err := parser.ParseFile(sourcePositions, path, text, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return err
		}

		all = append(all, source{rel: filepath.ToSlash(path), dir: filepath.ToSlash(filepath.Dir(path)), file: f})
		return nil
	})

	return all, err
})

// forbidden lists the calls that a library must leave to the application.
var forbidden = map[string][]string{
	"os":      {"Exit", "Getenv", "LookupEnv", "Environ", "Setenv", "Unsetenv", "Args"},
	"syscall": {"Exit", "Getenv", "Environ", "Setenv"},
	"log":     {"Fatal", "Fatalf", "Fatalln", "Panic", "Panicf", "Panicln", "Print", "Printf", "Println", "SetOutput", "SetFlags"},
}

func TestLibraryLeavesItsHostAlone(t *testing.T) {
	scale.Gate(t)

	enterRoot(t)
	fset, all := sources(t)
	for _, s := range all {
		// netns re-executes the program, and scale and leak control tests. Their package comments document this.
		// site passes PATH on to the machines of a demo.
		exempt := s.dir == "internal/netns" || s.dir == "internal/site" || s.dir == benchProgram || forTests(s.dir)
		if exempt || strings.HasPrefix(s.rel, "examples/") {
			continue
		}

		names := imports(s.file)
		for name, path := range names {
			if path == "flag" {
				t.Errorf("%s imports flag (as %s)", s.rel, name)
			}
		}

		for _, d := range s.file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Name.Name == "init" && f.Recv == nil {
				t.Errorf("%s: init", fset.Position(f.Pos()))
			}
		}

		ast.Inspect(s.file, func(n ast.Node) bool {
			sel, ok := n.(*ast.SelectorExpr)
			if !ok {
				return true
			}
			if x, ok := sel.X.(*ast.Ident); ok && slices.Contains(forbidden[names[x.Name]], sel.Sel.Name) {
				t.Errorf("%s: %s.%s", fset.Position(n.Pos()), x.Name, sel.Sel.Name)
			}
			return true
		})
	}
}

// imports maps the local names of a file's imports to their paths.
func imports(f *ast.File) map[string]string {
	names := map[string]string{}
	for _, i := range f.Imports {
		path, _ := strconv.Unquote(i.Path.Value)
		name := path[strings.LastIndex(path, "/")+1:]
		if len(name) > 1 && name[0] == 'v' && strings.Trim(name[1:], "0123456789") == "" { // …/v2
			rest := strings.TrimSuffix(path, "/"+name)
			name = rest[strings.LastIndex(rest, "/")+1:]
		}

		name = strings.TrimPrefix(name, "go-")
		if i.Name != nil {
			name = i.Name.Name
		}

		names[name] = path
	}

	return names
}

func TestNoDependencyInTheAPI(t *testing.T) {
	enterRoot(t)
	fset, all := sources(t)
	for _, s := range all {
		if strings.Contains("/"+s.dir+"/", "/internal/") || strings.HasPrefix(s.rel, "examples/") ||
			strings.HasSuffix(s.dir, "adapter") {
			continue
		}

		names := imports(s.file)
		check := func(what string, n ast.Node) {
			if n == nil {
				return
			}

			ast.Inspect(n, func(n ast.Node) bool {
				sel, ok := n.(*ast.SelectorExpr)
				if !ok {
					return true
				}

				x, ok := sel.X.(*ast.Ident)
				if !ok {
					return true
				}

				path := names[x.Name]
				first, _, _ := strings.Cut(path, "/")
				if strings.Contains(first, ".") && path != module && !strings.HasPrefix(path, module+"/") {
					t.Errorf("%s: %s shows %s.%s of %s", fset.Position(n.Pos()), what, x.Name, sel.Sel.Name, path)
				}

				return true
			})
		}

		for _, d := range s.file.Decls {
			exportedParts(d, check)
		}
	}
}

// exportedParts calls check for each syntax node of d that is part of the exported API.
func exportedParts(d ast.Decl, check func(what string, n ast.Node)) {
	switch d := d.(type) {
	case *ast.FuncDecl:
		if !d.Name.IsExported() || (d.Recv != nil && !exportedReceiver(d.Recv)) {
			return
		}
		check("func "+d.Name.Name, d.Type)
	case *ast.GenDecl:
		for _, spec := range d.Specs {
			switch spec := spec.(type) {
			case *ast.ValueSpec:
				if slices.ContainsFunc(spec.Names, (*ast.Ident).IsExported) {
					check(spec.Names[0].Name, spec)
				}
			case *ast.TypeSpec:
				if spec.Name.IsExported() {
					exportedType(spec, check)
				}
			}
		}
	}
}

func exportedType(spec *ast.TypeSpec, check func(what string, n ast.Node)) {
	st, ok := spec.Type.(*ast.StructType)
	if !ok {
		check("type "+spec.Name.Name, spec.Type)
		return
	}

	for _, f := range st.Fields.List {
		if len(f.Names) == 0 || slices.ContainsFunc(f.Names, (*ast.Ident).IsExported) {
			check("type "+spec.Name.Name, f.Type)
		}
	}
}

func exportedReceiver(r *ast.FieldList) bool {
	exported := false
	ast.Inspect(r.List[0].Type, func(n ast.Node) bool {
		if id, ok := n.(*ast.Ident); ok && !exported {
			exported = id.IsExported()
			return false
		}
		return true
	})
	return exported
}

func TestEveryPackageExplainsItself(t *testing.T) {
	enterRoot(t)
	_, all := sources(t)
	docs, dirs := map[string]bool{}, map[string]bool{}
	for _, s := range all {
		dirs[s.dir] = true
		docs[s.dir] = docs[s.dir] || s.file.Doc != nil
	}

	for dir := range dirs {
		if !docs[dir] {
			t.Errorf("package %s has no package comment", dir)
		}
	}

	for _, p := range parts {
		for _, f := range []string{"doc.go", "DESIGN.md", "example_test.go"} {
			if _, err := os.Stat(filepath.Join(p, f)); err != nil {
				t.Errorf("%s has no %s", p, f)
			}
		}
	}
}

// docs/dependencies.md has exactly one line for each direct dependency in go.mod.
func TestDependenciesAreExplained(t *testing.T) {
	enterRoot(t)
	text, err := os.ReadFile("docs/dependencies.md")
	if err != nil {
		t.Fatal(err)
	}

	mod, err := os.Open("go.mod")
	if err != nil {
		t.Fatal(err)
	}
	defer mod.Close()

	direct := map[string]bool{}
	for sc := bufio.NewScanner(mod); sc.Scan(); {
		line := strings.TrimPrefix(strings.TrimSpace(sc.Text()), "require ")
		path, _, ok := strings.Cut(line, " v")
		if !ok || strings.Contains(line, "// indirect") || !strings.Contains(path, ".") {
			continue
		}
		if !strings.Contains(string(text), fmt.Sprintf("`%s`", path)) {
			t.Errorf("docs/dependencies.md does not say what %s is for", path)
		}
		direct[path] = true
	}

	for l := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(l, "| `"); ok {
			if path, _, _ := strings.Cut(rest, "`"); !direct[path] {
				t.Errorf("docs/dependencies.md explains %s, which is no direct dependency", path)
			}
		}
	}
}

// TestNoHalfMerge finds merge conflict markers. The compiler catches them only in Go files.
func TestNoHalfMerge(t *testing.T) {
	scale.Gate(t)

	enterRoot(t)
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && d.Name() == ".git":
			return filepath.SkipDir
		case !d.Type().IsRegular():
			return nil
		}

		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}

		for _, mark := range []string{"<<<<<<<", ">>>>>>>"} {
			if bytes.HasPrefix(text, []byte(mark+" ")) || bytes.Contains(text, []byte("\n"+mark+" ")) {
				t.Errorf("%s has a line that begins with %s", path, mark)
			}
		}

		return nil
	})

	if err != nil {
		t.Fatal(err)
	}
}
