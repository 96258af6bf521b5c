package main

import (
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/tools/go/analysis"
	"golang.org/x/tools/go/analysis/checker"
	"golang.org/x/tools/go/analysis/suite/vet"
	"golang.org/x/tools/go/packages"
)

// vetFor does what go vet does for another system, given as GOOS/GOARCH, to the packages that the patterns name in dir.
// It reads the imports from source, where go vet would compile them all for that system.
func vetFor(out io.Writer, dir, target string, patterns []string) error {
	goos, goarch, _ := strings.Cut(target, "/")
	loaded, err := packages.Load(&packages.Config{
		Mode: packages.LoadAllSyntax | packages.NeedModule, Dir: dir, Tests: true,
		Env: append(os.Environ(), "GOOS="+goos, "GOARCH="+goarch, "CGO_ENABLED=0"),
	}, patterns...)
	if err != nil {
		return err
	}

	findings := map[string]bool{} // a package comes with and without its tests
	for p := range packages.Postorder(loaded) {
		for _, e := range p.Errors {
			findings[e.Error()] = true
		}
	}

	if len(findings) == 0 {
		graph, err := checker.Analyze(slices.DeleteFunc(slices.Clone(vet.Suite), isNewerThanGo), loaded, nil)
		if err != nil {
			return err
		}

		for _, action := range graph.Roots {
			if action.Err != nil {
				findings[fmt.Sprintf("%v: %v", action, action.Err)] = true
			}
			for _, d := range action.Diagnostics {
				findings[fmt.Sprintf("%v: %s", action.Package.Fset.Position(d.Pos), d.Message)] = true
			}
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

// isNewerThanGo is true of the analyzers that go vet of Go 1.26 does not have.
func isNewerThanGo(a *analysis.Analyzer) bool {
	return a.Name == "scannererr" || a.Name == "sqlrowserr"
}
