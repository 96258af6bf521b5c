package repotest

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// maxPathLength leaves 100 of Windows' 260 characters for the directory of the clone.
const maxPathLength = 160

// invalidOnWindows matches a reserved character, a last character that Windows drops, and the name of a device.
var invalidOnWindows = regexp.MustCompile(`(?i)[<>:"\\|?*\x00-\x1f]|[. ]$|^(con|prn|aux|nul|com[0-9]|lpt[0-9])(\.|$)`)

// notASCII matches what file systems compare in different ways.
var notASCII = regexp.MustCompile(`[^\x00-\x7f]`)

// findUnportablePaths returns a line for each file that Git could not check out as it is on Windows or macOS.
func findUnportablePaths(t *testing.T, tree fs.FS) (problems []string) {
	t.Helper()
	byLowerCase := map[string]string{}
	err := fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", ".cache", ".peers", "node_modules"}, entry.Name()) {
			return fs.SkipDir
		}

		other, collides := byLowerCase[strings.ToLower(name)]
		byLowerCase[strings.ToLower(name)] = name
		switch base := path.Base(name); {
		case collides:
			problems = append(problems, name+" differs from "+other+" only in case")
		case invalidOnWindows.MatchString(base):
			problems = append(problems, name+" is invalid on Windows")
		case notASCII.MatchString(base):
			problems = append(problems, name+" is not ASCII")
		case len(name) > maxPathLength:
			problems = append(problems, name+" is too long for Windows")
		case entry.Type()&fs.ModeSymlink != 0 && !strings.HasPrefix(name, "testdata/released/"): // only for the gate
			problems = append(problems, name+" is a symbolic link")
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	return problems
}

func TestAllPathsArePortable(t *testing.T) {
	enterRoot(t)
	for _, problem := range findUnportablePaths(t, os.DirFS(".")) {
		t.Error(problem)
	}
}

func TestUnportablePathsAreFound(t *testing.T) {
	long := strings.Repeat("a", maxPathLength+1)
	for _, name := range []string{"dir/readme", "DIR", "a:b", "a?", "a.", "a ", "Aux.go", "nul/a", "é", long} {
		tree := fstest.MapFS{"dir/README": {}, "auxiliary.go": {}, name: {}}
		if problems := findUnportablePaths(t, tree); len(problems) != 1 {
			t.Errorf("%q gives %q", name, problems)
		}
	}
}
