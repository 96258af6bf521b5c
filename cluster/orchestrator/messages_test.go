package orchestrator

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	libraryPath = "github.com/clusterparts/clusterparts"
	// programmersFile lists the Go names in messages that only a program's own code can cause.
	programmersFile = "testdata/messages-for-programmers.txt"
)

// goNameInMessage matches a qualified name and, within a sentence, the fields and methods that look like words.
var goNameInMessage = regexp.MustCompile(`\b([A-Za-z]+\.[A-Z][a-z]\w*)|[a-z,;:] ((?:` +
	`Advertise|BootstrapExpect|Config|Demote|Dir|Failover|Force|Forget|Join|Learner|Leave|Listen|NodeBits|Parts|` +
	`PodNetwork|Recover|RecoverFrom|Restore|RotateAuthority|RotateKeys?|Shutdown|Token)(?:\.[A-Z]\w*)?)\b`)

// TestNoMessageOfTheLibraryKeepsAGoName reads the source of all packages of the library that the program links.
func TestNoMessageOfTheLibraryKeepsAGoName(t *testing.T) {
	scale.Gate(t)

	p, err := newProgram(Options{})
	if err != nil {
		t.Fatal(err)
	}

	allowed := readProgrammersNames(t)
	packages := []string{"cluster/orchestrator"}
	for i := 0; i < len(packages); i++ {
		dir := packages[i]
		messages, imports := readMessages(t, dir)
		for _, imported := range imports {
			if !slices.Contains(packages, imported) {
				packages = append(packages, imported)
			}
		}

		for _, message := range messages {
			for _, found := range goNameInMessage.FindAllStringSubmatch(p.reword(message), -1) {
				if name := found[1] + found[2]; !slices.Contains(allowed[dir], name) {
					t.Errorf("%s: %s stays in %.200q", dir, name, message)
				}
			}
		}
	}

	if !slices.Contains(packages, "raftstore/internal/bootstrap") {
		t.Errorf("only these packages were read: %v", packages)
	}
	if t.Failed() {
		t.Logf("Reword the message, or give a field its full name. If no operator can see it, list it in %s.",
			programmersFile)
	}
}

// readProgrammersNames returns the names by the directory of their package.
func readProgrammersNames(t *testing.T) map[string][]string {
	text, err := os.ReadFile(programmersFile)
	if err != nil {
		t.Fatal(err)
	}

	names := map[string][]string{}
	for line := range strings.Lines(string(text)) {
		if words := strings.Fields(line); len(words) > 0 && words[0] != "#" {
			names[words[0]] = append(names[words[0]], words[1:]...)
		}
	}

	return names
}

// readMessages returns a package's strings of several words, and the directories of the library that it imports.
func readMessages(t *testing.T, dir string) (messages, imports []string) {
	files, _ := filepath.Glob(filepath.Join("../..", dir, "*.go")) // the pattern is valid
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}

		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}

		for _, imported := range file.Imports {
			if below, isOwn := strings.CutPrefix(joinLiterals(imported.Path), libraryPath); isOwn {
				imports = append(imports, path.Join(".", below))
			}
		}

		ast.Inspect(file, func(node ast.Node) bool {
			if _, hasTag := node.(*ast.Field); hasTag { // a tag is no message
				return false
			}

			text := joinLiterals(node)
			if strings.Contains(text, " ") {
				messages = append(messages, text)
			}
			return text == ""
		})
	}

	return messages, imports
}

// joinLiterals returns "" for anything but a string literal, or a sum of those.
func joinLiterals(node ast.Node) string {
	switch node := node.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(node.Value) // a number has no text
		return text
	case *ast.BinaryExpr:
		if left, right := joinLiterals(node.X), joinLiterals(node.Y); left != "" && right != "" {
			return left + right
		}
	}

	return ""
}
