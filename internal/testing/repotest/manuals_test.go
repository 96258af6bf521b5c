package repotest

import (
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

const (
	testingPage   = "docs/testing.md"
	upgradingPage = "docs/upgrading.md"
)

var (
	generatedSection = regexp.MustCompile(`(?s)<!-- [\w-]+ -->.*?<!-- end [\w-]+ -->`)
	nameOfTest       = regexp.MustCompile(`\b(Test|Fuzz)[A-Z]\w*`)

	// oldVersion matches one of the project's version numbers, or the words for a former version of it.
	oldVersion = regexp.MustCompile(`\bv0\.\d+\.\d+\b|\b(of|by|runs?)\s+an\s+(earlier|older)\s+(version|release)\b`)
)

// mayNameVersions is true of the pages that are about versions, and of those that date their figures by one.
func mayNameVersions(page string) bool {
	switch page {
	case upgradingPage, testingPage, "docs/dependencies.md", "docs/benchmarks.md":
		return true
	}
	return false
}

// findManualFaults says what does not belong on a page. Code blocks and generated sections may have anything.
func findManualFaults(page, text string) (faults []string) {
	text = fencedCode.ReplaceAllString(text, "")
	text = generatedSection.ReplaceAllString(text, "")

	for _, name := range nameOfTest.FindAllString(text, -1) {
		if page != testingPage && name != "TestMain" { // TestMain is the reader's own
			faults = append(faults, "move the name of this test to its package's DESIGN.md: "+name)
		}
	}

	if !mayNameVersions(page) {
		for _, remark := range oldVersion.FindAllString(text, -1) {
			faults = append(faults, "move this remark on a version to "+upgradingPage+": "+remark)
		}
	}

	return faults
}

func TestFindManualFaults(t *testing.T) {
	const guide = "docs/parts/raftstore.md"

	for _, c := range []struct {
		page, text string
		want       int
	}{
		{guide, "See `TestLinearizable`.", 1},
		{guide, "Tests can start it in `TestMain`.", 0},
		{guide, "```sh\ngo test -run TestLinearizable\n```", 0},
		{testingPage, "`TestLinearizable` passed on v0.3.0.", 0},
		{guide, "A server of v0.3.0, or of an earlier\nversion, ignores it.", 2},
		{upgradingPage, "A server of v0.3.0 ignores it.", 0},
		{guide, "<!-- dns -->\nv0.3.0\n<!-- end dns -->", 0},
	} {
		if got := findManualFaults(c.page, c.text); len(got) != c.want {
			t.Errorf("%q in %s has the faults %q, want %d", c.text, c.page, got, c.want)
		}
	}
}

// TestDocsAreManuals keeps the manuals from becoming records of tests and of former versions.
func TestDocsAreManuals(t *testing.T) {
	enterRoot(t)
	pages, _ := readDocs(t)

	for _, path := range slices.Sorted(maps.Keys(pages)) {
		page := filepath.ToSlash(path)
		if !isBelow(page, manuals) {
			continue
		}

		for _, fault := range findManualFaults(page, pages[path]) {
			t.Errorf("%s: %s", page, fault)
		}
	}
}
