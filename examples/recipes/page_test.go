package recipes_test

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

var (
	goBlock     = regexp.MustCompile("(?s)```go\n(.*?)```")
	exampleFile = regexp.MustCompile(`example_\w+_test\.go`)
)

// Each section of the page links to one Example, and quotes only that file.
func TestPageQuotesTheExamples(t *testing.T) {
	page := string(must(os.ReadFile("../../docs/parts/raftstore-recipes.md")))
	sections := strings.Split(page, "\n## ")[1:]
	if len(sections) != 6 {
		t.Fatalf("the page has %d recipes, want 6", len(sections))
	}

	for _, section := range sections {
		file, blocks := exampleFile.FindString(section), goBlock.FindAllStringSubmatch(section, -1)
		if file == "" || len(blocks) == 0 {
			t.Fatalf("the recipe %.20q lacks its link or its code", section)
		}

		source := withoutLayout(string(must(os.ReadFile(file))))
		for _, block := range blocks {
			if !strings.Contains(source, withoutLayout(block[1])) {
				t.Errorf("%s lacks this code of the page:\n%s", file, block[1])
			}
		}
	}
}

func withoutLayout(code string) string { return strings.Join(strings.Fields(code), " ") }
