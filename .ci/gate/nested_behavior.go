package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// nestedTestsFile has a line "FOLDER TEST" for each test that testNested runs. A # begins a comment.
const nestedTestsFile = releasesDir + "/nested-tests.txt"

// testNested runs tests of the last release's nested modules against the main module of the working tree. They find
// what type-checking cannot, such as a context value that the main module no longer sets.
func testNested(out io.Writer) error {
	tests, err := readNestedTests()
	if err != nil {
		return fmt.Errorf("reading %s: %w", nestedTestsFile, err)
	}

	return inNestedWorkspace(func(release, workspace string, _ []string) error {
		for _, dir := range slices.Sorted(maps.Keys(tests)) {
			log, err := runNamedTests(workspace, dir, tests[dir])
			if err != nil {
				fmt.Fprint(out, log)
				return fmt.Errorf("testing %s of %s with this main module: %w", dir, release, err)
			}

			fmt.Fprintf(out, "%s: %d tests of %s pass\n", release, len(tests[dir]), dir)
		}

		return nil
	})
}

// readNestedTests returns the names of the tests by folder.
func readNestedTests() (map[string][]string, error) {
	text, err := os.ReadFile(nestedTestsFile)
	if err != nil {
		return nil, err
	}

	tests := map[string][]string{}
	for line := range strings.Lines(string(text)) {
		entry, _, _ := strings.Cut(line, "#")

		switch fields := strings.Fields(entry); len(fields) {
		case 0:
		case 2:
			tests[fields[0]] = append(tests[fields[0]], fields[1])
		default:
			return nil, fmt.Errorf("the line %q must have a folder and a test", line)
		}
	}

	if len(tests) == 0 {
		return nil, errors.New("the file names no test")
	}

	return tests, nil
}

// runNamedTests returns the output of go test. It fails unless each test has passed and no subtest was skipped.
func runNamedTests(workspace, dir string, names []string) (string, error) {
	var log strings.Builder

	pattern := "^(" + strings.Join(names, "|") + ")$"
	cmd := exec.Command("go", "test", "-C", workspace, "-json", "-count=1", "-timeout=30m", "-run", pattern, "./"+dir)
	cmd.Stderr = &log

	events, err := cmd.Output()
	errs := []error{err}

	passed := map[string]bool{}
	for decoder := json.NewDecoder(bytes.NewReader(events)); decoder.More(); {
		var e event
		if err := decoder.Decode(&e); err != nil {
			return log.String(), fmt.Errorf("reading the output of go test: %w", err)
		}
		log.WriteString(e.Output)

		switch e.Action {
		case "pass":
			passed[e.Test] = true
		case "skip":
			errs = append(errs, fmt.Errorf("%s was skipped", e.Test))
		}
	}

	for _, name := range names {
		if !passed[name] {
			errs = append(errs, fmt.Errorf("%s did not pass", name))
		}
	}

	return log.String(), errors.Join(errs...)
}
