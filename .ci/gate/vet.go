package main

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/tools/go/analysis"
	"golang.org/x/tools/go/analysis/checker"
	"golang.org/x/tools/go/analysis/suite/vet"
	"golang.org/x/tools/go/packages"
)

// vetFor does what go vet does for another system, given as GOOS/GOARCH, to the packages that the patterns name in dir.
// It checks the types of them all, and runs the analyzers on the packages with files that go vet on this system does
// not see. It reads the imports from source, where go vet would compile them all for the other system.
func vetFor(out io.Writer, dir, target string, patterns []string) error {
	loaded, err := loadFor(dir, target, patterns)
	if err != nil {
		return fmt.Errorf("loading the packages for %s: %w", target, err)
	}

	findings := map[string]bool{} // a package comes with and without its tests
	for p := range packages.Postorder(loaded) {
		for _, e := range p.Errors {
			findings[e.Error()] = true
		}
	}

	if len(findings) == 0 {
		findings, err = analyze(slices.DeleteFunc(loaded, buildsAlikeHere))
		if err != nil {
			return fmt.Errorf("analyzing the packages for %s: %w", target, err)
		}
	}

	for _, line := range slices.Sorted(maps.Keys(findings)) {
		fmt.Fprintln(out, line)
	}
	if len(findings) > 0 {
		return fmt.Errorf("vet fails for %s", target)
	}
	return nil
}

// loadFor loads packages with their tests. Of the files outside dir it reads only the declarations, which saves most
// of the time.
func loadFor(dir, target string, patterns []string) ([]*packages.Package, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	isOurs := func(path string) bool { return strings.HasPrefix(path+"/", dir+"/") }

	goos, goarch, _ := strings.Cut(target, "/")
	cfg := &packages.Config{
		Mode:  packages.LoadAllSyntax | packages.NeedModule,
		Dir:   dir,
		Tests: true,
		Env:   append(os.Environ(), "GOOS="+goos, "GOARCH="+goarch, "CGO_ENABLED=0"),
		ParseFile: func(files *token.FileSet, name string, source []byte) (*ast.File, error) {
			if isOurs(name) {
				return parser.ParseFile(files, name, source, parser.ParseComments)
			}
			return parseDeclarations(files, name, source)
		},
	}

	loaded, err := packages.Load(cfg, patterns...)
	if err != nil {
		return nil, err
	}

	// A package may be for other systems alone. That is a fault only if another package imports it.
	loaded = slices.DeleteFunc(loaded, func(p *packages.Package) bool {
		return len(p.GoFiles) == 0 && len(p.IgnoredFiles) > 0
	})

	// A file without bodies leaves imports unused. That is no fault, and must not stop the analyzers.
	for p := range packages.Postorder(loaded) {
		p.Errors = slices.DeleteFunc(p.Errors, func(e packages.Error) bool {
			return e.Kind == packages.TypeError && !isOurs(e.Pos)
		})
		p.IllTyped, p.TypeErrors = false, nil
	}
	return loaded, nil
}

// parseDeclarations parses a file and empties its functions.
func parseDeclarations(files *token.FileSet, name string, source []byte) (*ast.File, error) {
	file, err := parser.ParseFile(files, name, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}

	for _, decl := range file.Decls {
		if function, ok := decl.(*ast.FuncDecl); ok && function.Body != nil {
			function.Body.List = nil
		}
	}
	return file, nil
}

// buildsAlikeHere reports whether this system compiles each file of p too.
func buildsAlikeHere(p *packages.Package) bool {
	return !slices.ContainsFunc(p.GoFiles, func(file string) bool {
		matches, err := build.Default.MatchFile(filepath.Split(file))
		return filepath.Ext(file) == ".go" && (err != nil || !matches)
	})
}

// analyze returns the set of what go vet's analyzers find.
func analyze(loaded []*packages.Package) (map[string]bool, error) {
	graph, err := checker.Analyze(slices.DeleteFunc(slices.Clone(vet.Suite), isNewerThanGo), loaded, nil)
	if err != nil {
		return nil, err
	}

	findings := map[string]bool{}
	for _, action := range graph.Roots {
		if action.Err != nil {
			findings[fmt.Sprintf("%v: %v", action, action.Err)] = true
		}
		for _, d := range action.Diagnostics {
			findings[fmt.Sprintf("%v: %s", action.Package.Fset.Position(d.Pos), d.Message)] = true
		}
	}
	return findings, nil
}

// isNewerThanGo is true of the analyzers that go vet of Go 1.27 does not have.
func isNewerThanGo(a *analysis.Analyzer) bool {
	return a.Name == "scannererr" || a.Name == "sqlrowserr"
}
