package repotest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// goFile is a parsed Go file.
type goFile struct {
	file      *ast.File
	positions *token.File
	lines     []string
}

func parseGoFile(name, text string) (*goFile, error) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, text, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	return &goFile{file: file, positions: files.File(file.Pos()), lines: strings.Split(text, "\n")}, nil
}

func (s *goFile) firstLine(n ast.Node) int { return s.positions.Line(n.Pos()) }
func (s *goFile) lastLine(n ast.Node) int  { return s.positions.Line(n.End()) }

// styleRules are the rules of CONTRIBUTING.md that a program can check. Each finds the numbers of the lines that
// break it.
var styleRules = []struct {
	find   func(*goFile) []int
	advice string
}{
	{findWorkInHeaders, "a header only declares, or assigns err; make this a statement of its own"},
	{findEagerOrs, "cmp.Or runs all its calls, also after an error; write one statement for each step"},
	{findLongLines, "the line has more than 120 columns"},
}

func TestStyle(t *testing.T) {
	scale.Gate(t)

	enterRoot(t)

	checked := 0
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && slices.Contains(notOursToFormat, filepath.ToSlash(path)) { // in a worktree, .git is a file
			return fs.SkipDir
		}
		if d.IsDir() || filepath.Ext(path) != ".go" {
			return nil
		}

		checked++
		return checkStyle(t, path)
	})
	if err != nil || checked < 1000 {
		t.Fatalf("checked %d files: %v", checked, err)
	}
}

// notOursToFormat are the folders of other projects, of outputs, and of the programs that check the releases.
var notOursToFormat = []string{".git", ".cache", "bench/.peers", "testdata/released"}

func checkStyle(t *testing.T, path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	s, err := parseGoFile(path, string(text))
	if err != nil {
		return err
	}
	if ast.IsGenerated(s.file) {
		return nil
	}

	for _, rule := range styleRules {
		for _, line := range rule.find(s) {
			t.Errorf("%s:%d: %s", path, line, rule.advice)
		}
	}
	return nil
}

func TestStyleRules(t *testing.T) {
	long := strings.Repeat("x", 100)

	for _, c := range []struct {
		find    func(*goFile) []int
		refused []string
		allowed []string
	}{
		{
			find: findWorkInHeaders,
			refused: []string{
				"if a = b; c {}", "if f(); c {}", "if n++; c {}", "if v, err = f(); err != nil {}",
				"if a {} else if a = b; c {}", "switch f(); c {}", "switch f(); c.(type) {}",
				"if _ = f(); c {}", "if _, _ = f(); c {}", "switch _ = f(); c {}", "switch _ = f(); c.(type) {}",
			},
			allowed: []string{"if c {}", "if v, ok := m[k]; ok {}", "if _, err = f(); err != nil {}"},
		},
		{
			find: findEagerOrs,
			refused: []string{
				"if err := cmp.Or(a(), b()); err != nil {}", "return cmp.Or(a(), x.b())", "v = cmp.Or(err, b())",
				"if cmp.Or(a(), b()) != nil {}",
			},
			allowed: []string{
				"return cmp.Or(a(), ctx.Err())", "err = cmp.Or(err, errors.New(s))", "name := cmp.Or(a, b())",
				"return cmp.Or(a, b()), nil", "f := func() string { return cmp.Or(a, b()) }",
			},
		},
		{
			find: findLongLines,
			refused: []string{
				"f(" + long + ", " + long + ")", "// " + long + " " + long, "\t\t\t\t\t\t" + long + "()",
				"f(`" + long + "`, " + long + ")", "v = T{\nA: T{" + long + ", " + long + "},\nB: 1,\n}",
			},
			allowed: []string{
				"f(`" + long + long + "`, a)", "v = `\n" + long + long + "\n`", "// https://" + long + long,
				"v = []T{\n{" + long + ", " + long + "},\n{},\n}",
			},
		},
	} {
		for _, body := range slices.Concat(c.refused, c.allowed) {
			s, err := parseGoFile("x.go", "package p\nfunc f() error {\n"+body+"\n}")
			if err != nil {
				t.Fatal(err)
			}

			refused := len(c.find(s)) > 0
			if refused != slices.Contains(c.refused, body) {
				t.Errorf("refused is %t for\n%s", refused, body)
			}
		}
	}
}
