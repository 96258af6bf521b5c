// Command overlay writes a build overlay that calls pause.At before each statement of some packages. The line numbers
// stay. Run it in the root of the repository, and pass OUT/overlay.json to go test -overlay.
//
//	overlay OUT DIR...
package main

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const pauseDir = "raftstore/internal/threads/pause"

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: overlay OUT DIR...")
	}

	o := overlay{out: os.Args[1], Replace: map[string]string{}}
	if err := o.write(os.Args[2:]); err != nil {
		log.Fatal(err)
	}
}

// overlay is the JSON that the go command reads.
type overlay struct {
	Replace map[string]string

	out        string
	statements int
}

func (o *overlay) write(dirs []string) error {
	for _, dir := range dirs {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return err
		}

		for _, entry := range entries {
			if !strings.HasSuffix(entry.Name(), ".go") || strings.HasSuffix(entry.Name(), "_test.go") {
				continue
			}
			if err := o.addPauses(filepath.Join(dir, entry.Name())); err != nil {
				return err
			}
		}
	}

	count := fmt.Appendf(nil, "package pause\n\nvar statements = %d\n", o.statements)
	if err := o.replace(pauseDir+"/statements.go", count); err != nil {
		return err
	}

	text, err := json.Marshal(o)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(o.out, "overlay.json"), text, 0o644)
}

func (o *overlay) addPauses(name string) error {
	text, err := os.ReadFile(name)
	if err != nil {
		return err
	}

	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, text, 0)
	if err != nil {
		return err
	}

	starts := findStatements(file)
	if len(starts) == 0 {
		return nil
	}

	for _, start := range slices.Backward(starts) {
		text = slices.Insert(text, files.Position(start).Offset, fmt.Appendf(nil, "pause_.At(%d); ", o.statements)...)
		o.statements++
	}

	const imports = `; import pause_ "github.com/clusterparts/clusterparts/` + pauseDir + `"`
	return o.replace(name, slices.Insert(text, files.Position(file.Name.End()).Offset, []byte(imports)...))
}

// findStatements returns, in order, where the statements begin that another may precede.
func findStatements(file *ast.File) (starts []token.Pos) {
	for node := range ast.Preorder(file) {
		var list []ast.Stmt
		switch node := node.(type) {
		case *ast.BlockStmt:
			list = node.List
		case *ast.CaseClause:
			list = node.Body
		case *ast.CommClause:
			list = node.Body
		}

		for _, statement := range list {
			switch statement.(type) {
			case *ast.CaseClause, *ast.CommClause, *ast.DeferStmt, *ast.DeclStmt, *ast.BranchStmt:
			default:
				starts = append(starts, statement.Pos())
			}
		}
	}

	slices.Sort(starts)
	return starts
}

func (o *overlay) replace(name string, text []byte) error {
	o.Replace[name] = filepath.Join(o.out, fmt.Sprint(len(o.Replace), ".go.txt"))
	return os.WriteFile(o.Replace[name], text, 0o644)
}
