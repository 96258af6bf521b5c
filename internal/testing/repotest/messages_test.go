package repotest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const searchersFile = "internal/testing/repotest/testdata/message-searchers.txt"

var (
	// messageName matches the variables and fields that hold sentences.
	messageName = regexp.MustCompile(`^(?i:message|why|reason|detail|problem|refusal|failure|fault)$|Message$`)
	// searchName matches the functions of strings, bytes and regexp that look into a text, and Replacer's method.
	searchName = regexp.MustCompile(
		`^(Contains|Count|Cut\w*|EqualFold|Find\w*String\w*|(Has|Trim)(Prefix|Suffix)|(Last)?Index|MatchString|` +
			`Replace\w*|Split\w*|Sscanf)$`)
	twoWords = regexp.MustCompile(`[a-z] [a-z]`)
)

// TestNoCodeSearchesInMessages reads all modules, without their tests.
func TestNoCodeSearchesInMessages(t *testing.T) {
	scale.Gate(t)

	enterRoot(t)
	positions, files := parseAllModules(t)
	allowed := readSearchers(t)
	sentences := listSentenceConstants(files)

	for _, file := range files {
		path := filepath.ToSlash(positions.Position(file.Pos()).Filename)
		for _, decl := range file.Decls {
			name := path
			if f, isFunc := decl.(*ast.FuncDecl); isFunc {
				name += ":" + f.Name.Name
			}

			for _, at := range findSearches(decl, sentences) {
				if _, isListed := allowed[name]; !isListed {
					t.Errorf("%s goes by the words of a message in line %d; use a code or a typed error",
						name, positions.Position(at).Line)
				}
				allowed[name] = true
			}
		}
	}

	for name, isUsed := range allowed {
		if !isUsed {
			t.Errorf("%s searches no more; remove it from %s", name, searchersFile)
		}
	}
}

func TestSearchesInMessagesAreFound(t *testing.T) {
	for code, want := range map[string]int{
		`strings.Contains(err.Error(), "busy")`:                       1,
		`strings.HasPrefix(strings.ToLower(s.Message), prefix)`:       1,
		`text := err.Error(); pattern.MatchString(text)`:              1,
		`bytes.Contains([]byte(fmt.Sprint(err)), word)`:               1,
		`_ = exit.Message == "killed"; _ = deleted != exit.Message`:   2,
		`switch err.Error() { case "it is busy": }`:                   1,
		`strings.HasPrefix(line, "it waits for "+name)`:               1,
		`strings.HasSuffix(text, errBusy.Error())`:                    1,
		`strings.Contains(cause.Describe(err), "busy")`:               1,
		`phrases.Replace(why)`:                                        1,
		`strings.Cut(err.Error(), "\n"); strings.HasPrefix(key, "a")`: 0,
		`_ = s.Message == ""; _ = s.Message == before.Message`:        0,
		`_ = s.Reason == "Evicted"; slices.Contains(all, problem)`:    0,
	} {
		text := `package p; const deleted = "it went"; func f() {` + code + `}`
		file, err := parser.ParseFile(token.NewFileSet(), "", text, 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := findSearches(file, listSentenceConstants([]*ast.File{file})); len(got) != want {
			t.Errorf("%d searches in %s, want %d", len(got), code, want)
		}
	}
}

// searchFinder looks at one declaration. It has no types, so it goes by names.
type searchFinder struct {
	sentences map[string]bool // the constants of several words
	copies    map[string]bool // the variables that were given a message
}

func findSearches(decl ast.Node, sentences map[string]bool) (found []token.Pos) {
	f := searchFinder{sentences, map[string]bool{}}
	for node := range ast.Preorder(decl) {
		isSearch := false
		switch node := node.(type) {
		case *ast.AssignStmt:
			for i, value := range node.Rhs {
				if name, isVariable := node.Lhs[i].(*ast.Ident); isVariable && f.isMessage(value) {
					f.copies[name.Name] = true
				}
			}
		case *ast.CallExpr:
			isSearch = f.isSearch(node)
		case *ast.BinaryExpr:
			isEquality := node.Op == token.EQL || node.Op == token.NEQ
			isSearch = isEquality && (f.comparesWords(node.X, node.Y) || f.comparesWords(node.Y, node.X))
		case *ast.SwitchStmt:
			for _, clause := range node.Body.List {
				isWords := func(value ast.Expr) bool { return f.comparesWords(node.Tag, value) }
				isSearch = isSearch || slices.ContainsFunc(clause.(*ast.CaseClause).List, isWords)
			}
		}

		if isSearch {
			found = append(found, node.Pos())
		}
	}

	return found
}

func (f searchFinder) isMessage(e ast.Expr) bool {
	switch e := e.(type) {
	case *ast.Ident:
		return f.copies[e.Name] || messageName.MatchString(e.Name)
	case *ast.SelectorExpr:
		return messageName.MatchString(e.Sel.Name)
	case *ast.CallExpr:
		switch name := lastName(e.Fun); name {
		case "", "string", "ToLower", "TrimSpace", "Sprint", "Describe", "Shorten":
			return len(e.Args) == 1 && (f.isMessage(e.Args[0]) || lastName(e.Args[0]) == "err")
		default:
			return name == "Error" && len(e.Args) == 0
		}
	}

	return false
}

// isSearch lets a search for punctuation pass, which is about a message's layout.
func (f searchFinder) isSearch(call *ast.CallExpr) bool {
	function, isQualified := call.Fun.(*ast.SelectorExpr)
	if !isQualified || len(call.Args) == 0 || !searchName.MatchString(function.Sel.Name) {
		return false
	}
	if len(call.Args) == 1 {
		return f.isMessage(call.Args[0])
	}

	// Whatever a text is called, it is a message if a phrase is sought in it.
	if lastName(function.X) == "strings" && f.isPhrase(call.Args[1]) {
		return true
	}

	sought, isLiteral := literalText(call.Args[1])
	return f.isMessage(call.Args[0]) && (!isLiteral || strings.ContainsFunc(sought, unicode.IsLetter))
}

func (f searchFinder) isPhrase(e ast.Expr) bool {
	if sum, isSum := e.(*ast.BinaryExpr); isSum {
		return f.isPhrase(sum.X) || f.isPhrase(sum.Y)
	}

	text, _ := literalText(e)
	return twoWords.MatchString(text) || f.isMessage(e)
}

// comparesWords takes a reason or a fault for a code, unless it is compared with a literal of several words.
func (f searchFinder) comparesWords(message, other ast.Expr) bool {
	text, _ := literalText(other)
	if slices.Contains([]string{"", "Message", "message", "Detail"}, lastName(message)) {
		return f.isMessage(message) && (text != "" || f.sentences[lastName(other)])
	}
	return f.isMessage(message) && strings.Contains(text, " ")
}

func lastName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}

func literalText(e ast.Expr) (text string, isLiteral bool) {
	literal, isLiteral := e.(*ast.BasicLit)
	if isLiteral {
		text, _ = strconv.Unquote(literal.Value) // a number has no text
	}
	return text, isLiteral
}

func listSentenceConstants(files []*ast.File) map[string]bool {
	names := map[string]bool{}
	for _, file := range files {
		for _, decl := range file.Decls {
			group, isGroup := decl.(*ast.GenDecl)
			if !isGroup || group.Tok != token.CONST {
				continue
			}

			for _, spec := range group.Specs {
				spec := spec.(*ast.ValueSpec)
				for i, value := range spec.Values {
					if text, _ := literalText(value); strings.Contains(text, " ") {
						names[spec.Names[i].Name] = true
					}
				}
			}
		}
	}

	return names
}

func parseAllModules(t *testing.T) (positions *token.FileSet, files []*ast.File) {
	positions = token.NewFileSet()
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && path != "." && (entry.Name() == "testdata" || entry.Name()[0] == '.'):
			return fs.SkipDir
		case path == "bench": // it checks what programs say, as tests do
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}

		file, err := parser.ParseFile(positions, path, nil, parser.SkipObjectResolution)
		files = append(files, file)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	return positions, files
}

// readSearchers returns false for each function that may search.
func readSearchers(t *testing.T) map[string]bool {
	text, err := os.ReadFile(searchersFile)
	if err != nil {
		t.Fatal(err)
	}

	allowed := map[string]bool{}
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if line != "" && line[0] != '#' {
			allowed[line] = false
		}
	}

	return allowed
}
