package repotest

import (
	"go/ast"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// rowDecoders are the files that may know how their own rows are laid out.
var rowDecoders = regexp.MustCompile(`^cluster/(` + strings.Join([]string{
	`workload/pod_decoder\w*`,
	`internal/base/schema/filter`,
	`apiserver/internal/eventlog/(record|repeats)`, // a row of events has lines, and is no JSON
	`apiserver/internal/kube/entry`,                // it cuts the answers that it has encoded
	`glue/pool`,                                    // a filter for owners with any characters, which allows for escapes
}, "|") + `)\.go$`)

var (
	searchCall = regexp.MustCompile(`^(bytes|strings)\.(Contains|Count|Cut|HasPrefix|HasSuffix|Index|LastIndex|Split)`)
	rowBytes   = regexp.MustCompile(`^(row|manifest|.*\.(Value|Row|Manifest|JSON))(\[.*\])?$`)
	jsonMember = regexp.MustCompile(`\w\\?":[^ ]`)
)

// findSearchesInRows knows a row by its usual names, or by the JSON that is looked for.
func findSearchesInRows(s *goFile) (lines []int) {
	for node := range ast.Preorder(s.file) {
		call, isCall := node.(*ast.CallExpr)
		if !isCall || len(call.Args) < 2 || !searchCall.MatchString(types.ExprString(call.Fun)) {
			continue
		}

		searched, isConverted := strings.CutPrefix(types.ExprString(call.Args[0]), "string(")
		isBytes := isConverted || strings.HasPrefix(types.ExprString(call.Fun), "bytes.")
		isRow := isBytes && rowBytes.MatchString(strings.TrimSuffix(searched, ")"))
		if isRow || jsonMember.MatchString(types.ExprString(call.Args[1])) {
			lines = append(lines, s.firstLine(call))
		}
	}

	return lines
}

func TestOnlyDecodersKnowTheBytesOfRows(t *testing.T) {
	scale.Gate(t)
	enterRoot(t)

	checked := 0
	err := filepath.WalkDir("cluster", func(path string, _ fs.DirEntry, err error) error {
		isProduct := filepath.Ext(path) == ".go" && !strings.HasSuffix(path, "_test.go")
		if err != nil || !isProduct || rowDecoders.MatchString(filepath.ToSlash(path)) {
			return err
		}

		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		s, err := parseGoFile(path, string(text))
		if err != nil {
			return err
		}

		checked++
		for _, line := range findSearchesInRows(s) {
			t.Errorf("%s:%d: decode the row instead of searching it; schema.MayMention can skip most rows", path, line)
		}
		return nil
	})
	if err != nil || checked < 500 {
		t.Fatalf("checked %d files: %v", checked, err)
	}
}

func TestSearchesInRowsAreFound(t *testing.T) {
	for call, want := range map[string]int{
		"bytes.Contains(kv.Value, word)":             1,
		"strings.Index(string(row), word)":           1,
		"bytes.LastIndex(b, []byte(`,\"status\":`))": 1,
		`strings.Contains(text, "\"held\":true")`:    1,
		`bytes.Cut(line, []byte(" "))`:               0,
		`strings.HasPrefix(header.Value, "a")`:       0,
	} {
		s, err := parseGoFile("a.go", "package a\nvar _ = "+call)
		if err != nil || len(findSearchesInRows(s)) != want {
			t.Errorf("%s: want %d findings; %v", call, want, err)
		}
	}
}
