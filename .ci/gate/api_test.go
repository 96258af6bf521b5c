package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const releasedPart = "package part\nfunc Used() {}\nfunc Unused() {}\n"

func writeFiles(t *testing.T, files map[string]string) {
	t.Helper()
	for name, text := range files {
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}

		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// enterReleasedProject makes a repository whose only commit is its last release.
func enterReleasedProject(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("GOWORK", "")

	writeFiles(t, map[string]string{
		"go.work":                   "go 1.26.0\nuse .\n",
		"go.mod":                    "module " + mainModule + "\ngo 1.26.0\n",
		"part/part.go":              releasedPart,
		"internal/helper/helper.go": "package helper\nfunc Help() {}\n",
		"examples/app/main.go": fmt.Sprintf("package main\nimport (%q; %q)\nfunc main() {\nhelper.Help()\npart.Used()\n}\n",
			mainModule+"/part", mainModule+"/internal/helper"),
		lastCommitFile: "HEAD\n",
	})

	for _, command := range []string{"init", "add -A", "-c user.name=test -c user.email=test@example.com commit -m release"} {
		if err := runProgram("git", strings.Fields(command)...); err != nil {
			t.Fatal(err)
		}
	}

	// Internal packages may change freely.
	writeFiles(t, map[string]string{"internal/helper/helper.go": "package helper\n"})
}

func TestChecksAgainstTheLastRelease(t *testing.T) {
	enterReleasedProject(t)

	const (
		removed = "package part\nfunc Used() {}\n"
		changed = "package part\nfunc Used(int) {}\nfunc Unused() {}\n"
		step    = "## v2\n- Give `part.Used` a number.\n"
	)

	// api and examples are parts of the output of a check that fails, or empty if it passes.
	for name, c := range map[string]struct{ part, list, changelog, api, examples string }{
		"unchanged":             {part: releasedPart, list: "# a comment\n\n"},
		"added":                 {part: releasedPart + "func New() {}\n"},
		"removed":               {part: removed, api: "\nunshown part.Unused # removed\n"},
		"removed and listed":    {part: removed, list: "unshown part.Unused # removed\n"},
		"stale entry":           {part: releasedPart, list: "unshown part.Unused\n", api: "part.Unused is unchanged"},
		"invalid entry":         {part: removed, list: "part.Unused\n", api: "has the line", examples: "has the line"},
		"changed":               {part: changed, api: "unshown part.Used # changed", examples: "examples/app/main.go:5"},
		"an example shows it":   {part: changed, list: "unshown part.Used\n", examples: "examples/app/main.go:5"},
		"shown, with a step":    {part: changed, list: "shown part.Used\n", changelog: step},
		"shown, without a step": {part: changed, list: "shown part.Used\n", changelog: "## v2\nUsed `UsedUp`", api: "no step"},
		"step of another release": {
			part: changed, list: "shown part.Used\n", changelog: "## v3\n" + step, api: "no step",
		},
		"step for another name": {
			part: "package part\n", list: "shown part.Unused\nunshown part.Used\n", changelog: "## v2\n`Unused`",
			examples: "examples/app/main.go:5",
		},
	} {
		t.Run(name, func(t *testing.T) {
			writeFiles(t, map[string]string{
				"part/part.go": c.part,
				changeListFile: c.list,
				changelogFile:  "# Changelog\n" + c.changelog,
			})

			expectVerdict(t, checkAPI, c.api)
			expectVerdict(t, checkExamples, c.examples)
		})
	}
}

func expectVerdict(t *testing.T, check func(io.Writer) error, failure string) {
	t.Helper()

	var out strings.Builder

	err := check(&out)
	if (err == nil) != (failure == "") || !strings.Contains(fmt.Sprint(&out, err), failure) {
		t.Errorf("got the error %v and the output %q; want the failure %q", err, &out, failure)
	}
}

func TestRemovedPackageIsAChange(t *testing.T) {
	old := compile(t, "package p")

	changes := findChanges(api{public: world{mainModule + "/dns/p": old["p"]}}, api{})
	if len(changes) != 1 || changes["dns/p"] == "" {
		t.Errorf("got %q", changes)
	}
}
