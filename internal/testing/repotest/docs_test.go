package repotest

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

var (
	fencedCode  = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	heading     = regexp.MustCompile(`(?m)^#{1,6} +(.*?) *\r?$`)
	linkTarget  = regexp.MustCompile(`\]\(([^():\s]+)\)`) // without a colon, so not a URL
	notInAnchor = regexp.MustCompile(`[^\pL\pN _-]`)
	namedGoFile = regexp.MustCompile("`([a-z][\\w/]*\\.go)`")

	namedDocsFile = regexp.MustCompile(`\b(cluster/\w+/)?docs/[\w/-]+\.(md|png|svg|service|json|yaml)\b(#[\w-]+)?`)
	fileOfCommit  = regexp.MustCompile(`git show \S+`)
)

// specificationOfDNS is a page of Kubernetes' repository dns, not of this repository.
const specificationOfDNS = "docs/specification.md"

// manuals are the folders of the library's manual, and of the products' manuals.
var manuals = []string{"docs/", "cluster/apiserver/docs/", "cluster/orchestrator/docs/"}

func isBelow(path string, folders []string) bool {
	return slices.ContainsFunc(folders, func(folder string) bool {
		return strings.HasPrefix(filepath.ToSlash(path), folder)
	})
}

// readDocs returns the text of each Markdown file by its path, and the base names of all files.
func readDocs(t *testing.T) (pages map[string]string, fileNames map[string]bool) {
	t.Helper()
	pages, fileNames = map[string]string{}, map[string]bool{}
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && (d.Name() == ".git" || d.Name() == ".peers") { // .peers holds other projects
			return fs.SkipDir
		}

		fileNames[d.Name()] = true
		if !strings.HasSuffix(path, ".md") {
			return nil
		}

		text, err := os.ReadFile(path)
		pages[path] = string(text)
		return err
	})

	if err != nil {
		t.Fatal(err)
	}

	return pages, fileNames
}

// anchorsOf returns the anchors that GitHub gives the headings of a page.
func anchorsOf(page string) (anchors []string) {
	seen := map[string]int{}
	for _, m := range heading.FindAllStringSubmatch(fencedCode.ReplaceAllString(page, ""), -1) {
		title := notInAnchor.ReplaceAllString(linkTarget.ReplaceAllString(m[1], ""), "")
		anchor := strings.ReplaceAll(strings.ToLower(title), " ", "-")
		seen[anchor]++
		if seen[anchor] > 1 {
			anchor += "-" + strconv.Itoa(seen[anchor]-1)
		}
		anchors = append(anchors, anchor)
	}

	return anchors
}

func TestAnchorsOf(t *testing.T) {
	page := "# service/gateway: design\n## Leases, locks\n```sh\n# a comment\n```\n## [`kube`](kube) v1.6\n### Leases, locks\n"
	want := []string{"servicegateway-design", "leases-locks", "kube-v16", "leases-locks-1"}
	if got := anchorsOf(page); !slices.Equal(got, want) {
		t.Errorf("the anchors are %q, want %q", got, want)
	}
}

// TestDocsLinksResolve follows the relative links of all Markdown files, to the file and to the heading.
func TestDocsLinksResolve(t *testing.T) {
	enterRoot(t)
	pages, _ := readDocs(t)
	for _, page := range slices.Sorted(maps.Keys(pages)) {
		for _, m := range linkTarget.FindAllStringSubmatch(fencedCode.ReplaceAllString(pages[page], ""), -1) {
			file, anchor, hasAnchor := strings.Cut(m[1], "#")
			target := page
			if file != "" {
				target = filepath.Join(filepath.Dir(page), file)
			}

			info, err := os.Stat(target)
			if err != nil {
				t.Errorf("%s links to %s, which does not exist", page, file)
				continue
			}

			if info.IsDir() {
				target = filepath.Join(target, "README.md")
			}
			if hasAnchor && !slices.Contains(anchorsOf(pages[target]), anchor) {
				t.Errorf("%s links to %s, but %s has no such heading", page, m[1], target)
			}
		}
	}
}

// resolves is true if the file of an address such as "page.md#heading" exists, and has the heading.
func resolves(address string) bool {
	file, anchor, hasAnchor := strings.Cut(address, "#")
	text, err := os.ReadFile(file)
	if err != nil {
		return false
	}

	return !hasAnchor || slices.Contains(anchorsOf(string(text)), anchor)
}

// TestDocsNameExistingFiles looks for the Go files that Markdown files name.
func TestDocsNameExistingFiles(t *testing.T) {
	enterRoot(t)
	pages, fileNames := readDocs(t)
	for _, page := range slices.Sorted(maps.Keys(pages)) {
		for _, m := range namedGoFile.FindAllStringSubmatch(pages[page], -1) {
			if !fileNames[filepath.Base(m[1])] {
				t.Errorf("%s names %s, which does not exist", page, m[1])
			}
		}
	}
}

// resolvesFrom is true if the address resolves from the folder of the file, or from a folder above it.
func resolvesFrom(file, address string) bool {
	for dir := filepath.Dir(file); dir != "."; dir = filepath.Dir(dir) {
		if resolves(filepath.Join(dir, address)) {
			return true
		}
	}

	return resolves(address)
}

// TestDocsNamedInCodeExist looks for the pages and headings that Go files and the scripts in .ci name, by path or by
// their address on GitHub.
func TestDocsNamedInCodeExist(t *testing.T) {
	scale.Gate(t)

	enterRoot(t)

	found := 0
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		// Test data may name the pages of its own release.
		if d.IsDir() && (d.Name() == ".git" || d.Name() == ".peers" || d.Name() == "testdata") {
			return fs.SkipDir
		}

		isCode := strings.HasSuffix(path, ".go") || filepath.Dir(path) == ".ci"
		if !d.Type().IsRegular() || !isCode {
			return nil
		}

		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}

		current := fileOfCommit.ReplaceAllString(string(source), "")
		for _, named := range namedDocsFile.FindAllString(current, -1) {
			found++
			if !resolvesFrom(path, named) && named != specificationOfDNS {
				t.Errorf("%s names %s, which does not exist", path, named)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	if found == 0 {
		t.Error("no file names a page, so the search is broken")
	}
}

// TestDocsAreReachableFromTheIndex follows the links from the index. Only links within the manuals count, because a
// reader would not find a page that only some package's DESIGN.md links to.
func TestDocsAreReachableFromTheIndex(t *testing.T) {
	enterRoot(t)
	pages, _ := readDocs(t)
	maps.DeleteFunc(pages, func(path, _ string) bool { return !isBelow(path, manuals) })

	// A page is deleted from pages when it is reached.
	queue := []string{filepath.Join("docs", "README.md")}
	for len(queue) > 0 {
		page := queue[0]
		queue = queue[1:]

		text := fencedCode.ReplaceAllString(pages[page], "")
		delete(pages, page)

		for _, m := range linkTarget.FindAllStringSubmatch(text, -1) {
			file, _, _ := strings.Cut(m[1], "#")
			queue = append(queue, filepath.Join(filepath.Dir(page), file))
		}
	}

	for _, page := range slices.Sorted(maps.Keys(pages)) {
		t.Errorf("no chain of links leads from docs/README.md to %s", page)
	}
}
