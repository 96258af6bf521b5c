package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	goBlock    = regexp.MustCompile("(?s)```go\n(.*?)```")
	errorCheck = regexp.MustCompile(`if err != nil \{\s+return .*\s+\}`)
	comment    = regexp.MustCompile(`// .*`)
)

// essenceOf returns code without what the guide may leave out or change: comments, checks of errors, and layout.
func essenceOf(code string) string {
	code = comment.ReplaceAllString(code, "")
	code = errorCheck.ReplaceAllString(code, "")
	return strings.Join(strings.Fields(code), " ")
}

func readText(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestGuideQuotesTheProgram(t *testing.T) {
	files, _ := filepath.Glob("*.go")
	program := ""
	for _, file := range files {
		program += essenceOf(readText(t, file))
	}

	blocks := goBlock.FindAllStringSubmatch(readText(t, "../../docs/composing.md"), -1)
	if len(blocks) == 0 {
		t.Fatal("the guide has no code")
	}

	for _, block := range blocks {
		for paragraph := range strings.SplitSeq(block[1], "\n\n") {
			if !strings.Contains(program, essenceOf(paragraph)) {
				t.Errorf("the program lacks this code of the guide:\n%s", paragraph)
			}
		}
	}
}
