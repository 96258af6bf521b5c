package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

// event is a line of go test -json. In a file of results, the Output of a skipped test is its reason, and that of a
// failed one an excerpt.
type event struct{ Action, Package, Test, Output string }

var (
	// framing is what only go test -v prints.
	framing = regexp.MustCompile(`^(=== (RUN|PAUSE|CONT|NAME) |\s*--- (PASS|SKIP): |PASS\n)`)
	// logPrefix begins each message of a test.
	logPrefix = regexp.MustCompile(`(?m)^\s+[\w.-]+\.go:\d+: `)
	// crash begins what the runtime or the race detector has to say.
	crash = regexp.MustCompile(`^(panic: |fatal error: |SIG[A-Z]+: |WARNING: DATA RACE)|ThreadSanitizer`)
	// lacksTool matches the skip of a test that has looked for a program or a right without package need.
	lacksTool = regexp.MustCompile(`(?i)executable file not found|\bexec: .*no such file|\b(not |un)installed|\binstall \w|no (network|mount) namespace can be made`)
)

// report prints each package's closing line and the output of the tests that failed or never ended.
func report(out io.Writer, in io.Reader, resultsFile string) error {
	var results []event
	pending := map[string]map[string][]byte{} // output by package and test
	flush := func(pkg string, hasFailed bool) {
		for _, test := range slices.Backward(slices.Sorted(maps.Keys(pending[pkg]))) {
			// The package's own lines come last.
			fmt.Fprintf(out, "%s", pending[pkg][test])
			// A crash ends no test, and a package can fail outside of all its tests.
			if hasFailed && (test != "" || !slices.ContainsFunc(results, func(e event) bool {
				return e.Package == pkg && e.Action == "fail"
			})) {
				results = append(results, event{"fail", pkg, test, excerpt(string(pending[pkg][test]))})
			}
		}

		delete(pending, pkg)
	}

	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 64<<20)
	for lines.Scan() {
		var e event
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			fmt.Fprintln(out, lines.Text())
			continue
		}

		switch hasEnded := e.Action == "pass" || e.Action == "fail" || e.Action == "skip"; {
		case e.Action == "build-output":
			fmt.Fprint(out, e.Output)
		case e.Action == "output" && !framing.MatchString(e.Output):
			if pending[e.Package] == nil {
				pending[e.Package] = map[string][]byte{}
			}
			pending[e.Package][e.Test] = append(pending[e.Package][e.Test], e.Output...)
		case hasEnded && e.Test == "":
			flush(e.Package, e.Action == "fail")
		case hasEnded:
			output := string(pending[e.Package][e.Test])
			delete(pending[e.Package], e.Test)

			// The detector's report goes to whichever test spoke last.
			if e.Action == "fail" || strings.Contains(output, "WARNING: DATA RACE") {
				fmt.Fprint(out, output)
				e.Output = excerpt(output)
			}

			if e.Action == "skip" {
				messages := logPrefix.Split(output, -1)
				e.Output = strings.Join(strings.Fields(messages[len(messages)-1]), " ")
			}

			results = append(results, e)
		}
	}

	for pkg := range pending {
		flush(pkg, true)
	}

	return errors.Join(lines.Err(), appendResults(resultsFile, results))
}

// excerpt returns a few lines of a failed test's output: from where it crashed, or else the last ones.
func excerpt(output string) string {
	const maxLines = 25
	lines := slices.Collect(strings.Lines(output))
	from := slices.IndexFunc(lines, crash.MatchString)
	if from < 0 {
		from = max(len(lines)-maxLines, 0)
	}
	return strings.Join(lines[from:min(from+maxLines, len(lines))], "")
}

func appendResults(resultsFile string, events []event) error {
	var results bytes.Buffer
	for _, e := range events {
		if err := json.NewEncoder(&results).Encode(e); err != nil {
			return err
		}
	}

	file, err := os.OpenFile(resultsFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}

	_, err = file.Write(results.Bytes()) // in one piece, since other reports append too
	return errors.Join(err, file.Close())
}

// summarize counts a test once for each file, by its last result there. It lists the skipped tests that have passed in
// no other file. Failures come last, since a log may keep only its end.
func summarize(out io.Writer, resultsFiles []string, inCI bool) error {
	counts, hasPassed := map[string]int{}, map[string]bool{}
	skips := map[string]string{} // the reason, by test
	var failures []string
	var errs []error

	for _, file := range resultsFiles {
		last, err := readLastResults(file)
		if err != nil {
			return err
		}

		for test, e := range last {
			counts[e.Action]++
			switch {
			case e.Action == "skip":
				skips[test] = e.Output
				if inCI && lacksTool.MatchString(e.Output) {
					errs = append(errs, fmt.Errorf("%s must ask package internal/testing/need: %s", test, e.Output))
				}
			case e.Action == "fail" || e.Output != "":
				failures = append(failures, "failed "+test+"\n"+e.Output)
			default:
				hasPassed[test] = true
			}
		}
	}

	for _, test := range slices.Sorted(maps.Keys(skips)) {
		if !hasPassed[test] {
			fmt.Fprintf(out, "skipped %s: %s\n", test, skips[test])
		}
	}

	slices.Sort(failures)
	fmt.Fprint(out, strings.Join(failures, ""))
	fmt.Fprintf(out, "%d passed, %d failed, %d skipped\n", counts["pass"], counts["fail"], counts["skip"])
	return errors.Join(errs...)
}

// readLastResults returns the last result of each test in a file of results.
func readLastResults(file string) (map[string]event, error) {
	results, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	last := map[string]event{}
	for line := range bytes.Lines(results) {
		var e event
		if err := json.Unmarshal(line, &e); err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		last[strings.TrimPrefix(e.Package, mainModule+"/")+" "+e.Test] = e
	}

	return last, nil
}
