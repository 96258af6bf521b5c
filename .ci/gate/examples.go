package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/tools/go/ast/astutil"
)

// checkExamples type-checks the examples of the last release against the public packages of the working tree.
func checkExamples(out io.Writer) error {
	list, err := readChangeList()
	if err != nil {
		return err
	}

	return withLastRelease(func(release string) error {
		copied, imports, err := listExamples(release)
		if err != nil {
			return fmt.Errorf("listing the examples of the last release: %w", err)
		}

		problems, err := typeCheckExamples(copied, imports, list)
		if err != nil {
			return err
		}

		for _, problem := range problems {
			fmt.Fprintln(out, strings.TrimPrefix(problem.Error(), release+"/"))
		}

		if len(problems) > 0 {
			return fmt.Errorf("the examples of the last release do not compile; "+
				"keep the names that they use, or list them as shown in %s", changeListFile)
		}

		fmt.Fprintf(out, "the examples of the last release compile: %d packages, with their helpers\n", len(copied))

		return nil
	})
}

func isExample(path string) bool {
	return strings.HasPrefix(path, mainModule+"/") && strings.Contains(path, "/examples/")
}

// listExamples returns the packages that a user would copy from a release, each after its imports: the examples, and
// the internal packages that they need. It also returns the other packages that those import.
func listExamples(release string) (copied []listedPackage, imports []string, err error) {
	listed, err := goList(release, "-deps", "work")
	if err != nil {
		return nil, nil, err
	}

	// go list puts each package after its imports, so backwards each comes after all its importers.
	needed := map[string]bool{}
	for _, p := range slices.Backward(listed) {
		if len(p.GoFiles) == 0 || !isExample(p.ImportPath) && !needed[p.ImportPath] {
			continue
		}

		isInternal := strings.HasPrefix(p.ImportPath, mainModule+"/") && !isPublic(p.ImportPath)
		if !isExample(p.ImportPath) && !isInternal {
			imports = append(imports, p.ImportPath)
			continue
		}

		copied = append(copied, p)
		for _, path := range p.Imports {
			needed[path] = true
		}
	}

	slices.Reverse(copied)

	return copied, imports, nil
}

// typeCheckExamples returns the errors in the examples that no step of the changelog accounts for.
func typeCheckExamples(copied []listedPackage, imports []string, list []listedChange) (problems []error, err error) {
	fset := token.NewFileSet()

	world, err := importCompiled(fset, ".", imports)
	if err != nil {
		return nil, fmt.Errorf("compiling what the examples import: %w", err)
	}

	for _, p := range copied {
		files, err := parseFiles(fset, p)
		if err != nil {
			return nil, err
		}

		// An internal package may use names that no user was shown, so only its declarations matter.
		config := types.Config{Importer: world, IgnoreFuncBodies: !isExample(p.ImportPath)}
		config.Error = func(err error) {
			typeErr, _ := errors.AsType[types.Error](err) // any other error has no position, and so no excuse
			if isExample(p.ImportPath) && !usesShownChange(files, typeErr.Pos, list) {
				problems = append(problems, err)
			}
		}

		world[p.ImportPath], _ = config.Check(p.ImportPath, fset, files, nil) // config.Error gets all errors
	}

	return problems, nil
}

// usesShownChange reports whether the statement or declaration at a position spells a name that is listed as shown.
func usesShownChange(files []*ast.File, pos token.Pos, list []listedChange) bool {
	statement := findStatement(files, pos)
	if statement == nil {
		return false
	}

	for node := range ast.Preorder(statement) {
		ident, ok := node.(*ast.Ident)
		if ok && slices.ContainsFunc(list, func(c listedChange) bool {
			return c.isShown && c.identifier() == ident.Name
		}) {
			return true
		}
	}

	return false
}

// findStatement returns the innermost statement, declaration or field at a position, or nil.
func findStatement(files []*ast.File, pos token.Pos) ast.Node {
	for _, file := range files {
		if pos < file.FileStart || pos > file.FileEnd {
			continue
		}

		path, _ := astutil.PathEnclosingInterval(file, pos, pos)
		for _, node := range path {
			switch node.(type) {
			case ast.Stmt, ast.Spec, *ast.Field:
				return node
			}
		}
	}

	return nil
}

func parseFiles(fset *token.FileSet, p listedPackage) ([]*ast.File, error) {
	var files []*ast.File
	for _, name := range p.GoFiles {
		file, err := parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}

		files = append(files, file)
	}

	return files, nil
}
