package scenarios

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const repositoryRoot = "../../../.."

// onlyConverts matches the files that read, check, copy or show rows without acting on them.
var onlyConverts = regexp.MustCompile(`(^|/)(manifest|validate|template_|pod_export|pods_manifest|kube_)[^/]*$|json[^/]*$|` +
	`^(bench|examples|testdata|internal)/|^cluster/(apiserver/)?internal/(page|bench[a-z]*|[a-z]*view)/`)

// A field that reaches a row must be used by something. The test knows fields only by their names, so it cannot judge a
// field with a common name.
func TestEveryFieldOfTheRowsIsUsed(t *testing.T) {
	scale.Gate(t)

	used := map[string]bool{}
	for _, file := range parseRepository(t, func(path string) bool {
		return !strings.HasSuffix(path, "_test.go") && !onlyConverts.MatchString(path)
	}) {
		for node := range ast.Preorder(file) {
			if selector, ok := node.(*ast.SelectorExpr); ok {
				used[selector.Sel.Name] = true
			}
		}
	}

	seen := map[reflect.Type]bool{}
	var check func(reflect.Type)
	check = func(of reflect.Type) {
		for of.Kind() == reflect.Pointer || of.Kind() == reflect.Slice {
			of = of.Elem()
		}
		if of.Kind() != reflect.Struct || seen[of] || !strings.Contains(of.PkgPath(), "clusterparts") {
			return
		}

		seen[of] = true
		for field := range of.Fields() {
			if !field.IsExported() {
				continue
			}
			if !used[field.Name] {
				t.Errorf("nothing acts on %s.%s", of, field.Name)
			}
			check(field.Type)
		}
	}

	check(reflect.TypeFor[workload.Set]())
	check(reflect.TypeFor[clusterparts.Service]())
}

func TestFieldsThatAreHonouredElsewhereHaveTheirTests(t *testing.T) {
	tests := map[string]bool{}
	for _, file := range parseRepository(t, func(path string) bool {
		return strings.HasPrefix(path, "cluster/apiserver/") && strings.HasSuffix(path, "_test.go")
	}) {
		for _, declaration := range file.Decls {
			if function, ok := declaration.(*ast.FuncDecl); ok {
				tests[function.Name.Name] = true
			}
		}
	}

	for pattern, test := range honouredElsewhere {
		if !tests[test] {
			t.Errorf("%s names %s, which does not exist", pattern, test)
		}
	}
}

func parseRepository(t *testing.T, wanted func(path string) bool) (files []*ast.File) {
	if _, err := os.Stat(filepath.Join(repositoryRoot, "go.work")); err != nil {
		t.Skip("the module is not within its repository")
	}
	if scale.ForRace(false, true) {
		t.Skip("the test only reads source code, and the run without the race detector has it")
	}

	err := fs.WalkDir(os.DirFS(repositoryRoot), ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && isIgnoredByGo(entry.Name()):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || !wanted(path):
			return nil
		}

		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(repositoryRoot, path), nil,
			parser.SkipObjectResolution)
		files = append(files, file)
		return err
	})

	if err != nil {
		t.Fatal(err)
	}

	return files
}

// isIgnoredByGo is true for .git too, whose files may come and go during a test.
func isIgnoredByGo(dir string) bool {
	return dir == "testdata" || dir != "." && strings.HasPrefix(dir, ".")
}
