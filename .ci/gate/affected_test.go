package main

import (
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func TestAffected(t *testing.T) {
	tree := fstest.MapFS{}
	for file, imported := range map[string]string{
		"root.go":               "",
		"low/low.go":            ".",
		"mid/mid_darwin.go":     "low",
		"top/top.go":            "mid",
		"top/testdata/gen.go":   "alone",
		"tested/tested_test.go": "low",
		"tested/tested.go":      "",
		"user/user.go":          "tested",
		"alone/alone.go":        "",
		"bench/bench.go":        "",
		"examples/kv/main.go":   "",
		"testdata/released/v0.8.0/programs/tools/main.go": "",
	} {
		source := "package " + strings.TrimSuffix(path.Base(file), ".go")
		if imported != "" {
			source += `; import "` + path.Join(mainModule, imported) + `"`
		}
		tree[file] = &fstest.MapFile{Data: []byte(source)}
	}

	g, err := readGraph(tree, append(slices.Collect(maps.Keys(tree)), "deleted/deleted.go"))
	if err != nil {
		t.Fatal(err)
	}

	const tools = "testdata/released/v0.8.0/programs/tools"
	const all = ". alone bench examples/kv low mid " + tools + " tested top user"
	for changed, want := range map[string]string{
		"":                                "",
		"alone/alone.go":                  "alone",
		"low/low.go":                      "low mid tested top",
		"root.go":                         ". low mid tested top",
		"mid/mid_test.go":                 "mid",
		"mid/page/index.html":             "mid top",
		"mid/testdata/README.md":          "mid top",
		"mid/testdata/faults/a.patch":     "",
		"mid/go.mod":                      "mid top",
		"mid/DESIGN.md DESIGN.md":         "",
		"README.md":                       "bench",
		"docs/benchmarks.md":              "bench",
		"bench/results/dns.md":            "bench",
		"docs/parts/parts.svg":            "",
		"top/top.go top/DESIGN.md":        "top",
		"examples/kv/README.md":           "examples/kv " + tools,
		"go.sum":                          all,
		".ci/run":                         all,
		"testdata/released/v0.8.0/run.sh": all,
	} {
		if got := strings.Join(g.affected(strings.Fields(changed)), " "); got != want {
			t.Errorf("%q affects %q, want %q", changed, got, want)
		}
	}

	for changed, want := range map[string]string{
		"low/low.go":                            "low",
		"root.go mid/mid_test.go":               ". mid",
		"go.sum .ci/run top/testdata/gen.go":    "",
		"deleted/deleted.go examples/kv/doc.md": "",
	} {
		if got := strings.Join(g.edited(strings.Fields(changed)), " "); got != want {
			t.Errorf("%q edits %q, want %q", changed, got, want)
		}
	}
}

func TestAlsoBuildsNamesFolders(t *testing.T) {
	tree := os.DirFS("../..")
	for dir, patterns := range alsoBuilds {
		for _, pattern := range append([]string{dir}, patterns...) {
			if files, _ := fs.Glob(tree, pattern+"/*.go"); len(files) == 0 {
				t.Errorf("there is no package %s", pattern)
			}
		}
	}
}
