package repotest

import (
	"go/ast"
	"go/build"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// mayCompareErrnos are the folder that knows the systems' errors, and those whose code builds everywhere but works only
// on Linux.
var mayCompareErrnos = []string{
	"internal/platform",
	"internal/conntrack", "internal/nft", "cluster/container", "examples/sandbox", "examples/vip",
}

// On Windows no call returns syscall.ECONNREFUSED or its like, so a comparison with one compiles and is never true.
func TestPortableCodeComparesNoErrno(t *testing.T) {
	enterRoot(t)

	checked := 0
	err := filepath.WalkDir(".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		isExempt := slices.Contains(slices.Concat(notOursToFormat, mayCompareErrnos), filepath.ToSlash(name))
		if d.IsDir() && (isExempt || d.Name() == "testdata") {
			return fs.SkipDir
		}
		if d.IsDir() || !isPortableCode(name) {
			return nil
		}

		text, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		s, err := parseGoFile(name, string(text))
		if err != nil {
			return err
		}

		checked++
		for _, line := range findErrnoComparisons(s) {
			t.Errorf("%s:%d: Windows has other errors; ask internal/platform for the error's class", name, line)
		}
		return nil
	})
	if err != nil || checked < 1000 {
		t.Fatalf("checked %d files: %v", checked, err)
	}
}

// isPortableCode reports whether a file is no test, and is built both for Windows and for a Unix.
func isPortableCode(name string) bool {
	isBuiltFor := func(system string) bool {
		target := build.Context{GOOS: system, GOARCH: "amd64", Compiler: "gc"}
		matches, _ := target.MatchFile(filepath.Split(name)) // the compiler reports a bad constraint
		return matches
	}

	return filepath.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go") &&
		isBuiltFor("windows") && (isBuiltFor("linux") || isBuiltFor("darwin"))
}

// errnoName matches ENOSPC and E2BIG, and the type, to which a number can be converted.
var errnoName = regexp.MustCompile(`^(E[A-Z0-9]+|Errno)$`)

// findErrnoComparisons finds the errnos that are compared, or are listed or named for a later comparison. Code may
// still return one, or put it into an error.
func findErrnoComparisons(s *goFile) (lines []int) {
	imports := map[string]string{}
	for _, spec := range s.file.Imports {
		imported, _ := strconv.Unquote(spec.Path.Value) // the parser has checked it
		if spec.Name != nil {
			imports[spec.Name.Name] = imported
		} else {
			imports[path.Base(imported)] = imported
		}
	}

	resolve := func(e ast.Expr) (pkg, name string) {
		if selector, ok := e.(*ast.SelectorExpr); ok {
			if qualifier, ok := selector.X.(*ast.Ident); ok {
				return imports[qualifier.Name], selector.Sel.Name
			}
		}
		return "", ""
	}

	report := func(candidates ...ast.Expr) {
		for _, e := range candidates {
			e = ast.Unparen(e)
			if conversion, ok := e.(*ast.CallExpr); ok {
				e = conversion.Fun
			}

			pkg, name := resolve(e)
			if (pkg == "syscall" || pkg == "golang.org/x/sys/unix") && errnoName.MatchString(name) {
				lines = append(lines, s.firstLine(e))
			}
		}
	}

	ast.Inspect(s.file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.BinaryExpr:
			if n.Op == token.EQL || n.Op == token.NEQ {
				report(n.X, n.Y)
			}
		case *ast.SwitchStmt:
			for _, clause := range n.Body.List {
				report(clause.(*ast.CaseClause).List...)
			}
		case *ast.CallExpr:
			if pkg, name := resolve(n.Fun); pkg == "errors" && name == "Is" || pkg == "slices" {
				report(n.Args...)
			}
		case *ast.CompositeLit:
			if _, isList := n.Type.(*ast.ArrayType); isList {
				report(n.Elts...)
			}
		case *ast.ValueSpec:
			if n.Type == nil {
				report(n.Values...)
			}
		}
		return true
	})

	return lines
}

func TestErrnoRule(t *testing.T) {
	const header = `package p
		import ("errors"; e "errors"; "slices"; "syscall"; sys "syscall"; "golang.org/x/sys/unix")`

	for code, want := range map[string]int{
		"_ = err == syscall.EAGAIN":                               1,
		"_ = (unix.E2BIG) != err":                                 1,
		"_ = errors.Is(err, syscall.ECONNREFUSED)":                1,
		"_ = e.Is(err, sys.ENOSPC)":                               1,
		"_ = errors.Is(err, syscall.Errno(112))":                  1,
		"switch err { case nil, unix.EINTR, syscall.EIO: }":       2,
		"for range []error{syscall.EIO} {}":                       1,
		"_ = slices.Contains(errs, syscall.EIO)":                  1,
		"const full = syscall.ENOSPC":                             1,
		"return syscall.EIO":                                      0,
		"_ = &net.OpError{Err: syscall.ECONNRESET}":               0,
		`_ = os.NewSyscallError("bind", syscall.EADDRINUSE)`:      0,
		"_ = signal == syscall.SIGTERM || errors.Is(err, io.EOF)": 0,
		"switch err.(type) { case syscall.Errno: }":               0,
	} {
		s, err := parseGoFile("p.go", header+"\nfunc f() {\n"+code+"\n}")
		if err != nil {
			t.Fatal(err)
		}
		if got := len(findErrnoComparisons(s)); got != want {
			t.Errorf("%s: found %d, want %d", code, got, want)
		}
	}
}

func TestWhichCodeIsPortable(t *testing.T) {
	enterRoot(t)

	for name, want := range map[string]bool{
		"dns/listen.go":                       true,
		"internal/udpbatch/udpbatch_other.go": true,
		"internal/udpbatch/udpbatch_linux.go": false,
		"internal/udpbatch/udpbatch_test.go":  false,
		"service/gateway/peek_unix.go":        false,
	} {
		if isPortableCode(name) != want {
			t.Errorf("%s: want %t", name, want)
		}
	}
}
