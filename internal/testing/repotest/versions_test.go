package repotest

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// heldVersions must not rise, because a library lifts its importers' versions. The next raft, memberlist and serf
// require go-metrics v0.7.0, which has no package compat. raft-boltdb v2.3.1 imports that package, so a program that
// has it would stop compiling when it imports raftstore or membership.
var heldVersions = map[string]string{
	"github.com/hashicorp/raft":       "v1.7.3",
	"github.com/hashicorp/memberlist": "v0.6.0",
	"github.com/hashicorp/serf":       "v0.10.4",
	"github.com/hashicorp/go-metrics": "v0.6.0",
}

func TestHeldVersionsAreRequired(t *testing.T) {
	enterRoot(t)
	required := map[string]bool{}
	for _, file := range currentModFiles(t) {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}

		for line := range strings.Lines(string(text)) {
			fields := strings.Fields(strings.TrimPrefix(line, "require "))
			if len(fields) < 2 {
				continue
			}

			path, version := fields[0], fields[1]
			required[path] = true
			if want, held := heldVersions[path]; held && version != want {
				t.Errorf("%s requires %s %s, want %s: see docs/dependencies.md", file, path, version, want)
			}
		}
	}

	for path := range heldVersions {
		if !required[path] {
			t.Errorf("no module requires %s", path)
		}
	}
}

// currentModFiles returns the path of each go.mod, except those of released programs.
func currentModFiles(t *testing.T) []string {
	t.Helper()
	var files []string
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (path == ".git" || filepath.ToSlash(path) == "testdata/released"):
			return fs.SkipDir
		case d.Name() == "go.mod":
			files = append(files, path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	return files
}
