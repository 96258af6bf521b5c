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

// event is a line of go test -json. In a file of results, the Output of a skipped test is its reason.
type event struct{ Action, Package, Test, Output string }

var (
	// framing is what only go test -v prints.
	framing = regexp.MustCompile(`^(=== (RUN|PAUSE|CONT|NAME) |\s*--- (PASS|SKIP): |PASS\n)`)
	// logPrefix begins each message of a test.
	logPrefix = regexp.MustCompile(`(?m)^\s+[\w.-]+\.go:\d+: `)
	// lacksTool matches exec.ErrNotFound, the same in a test's own words, and a machine on which no kernel test can run.
	lacksTool = regexp.MustCompile(`(?i)executable file not found|\bexec: .*no such file|\b(not |un)installed|\binstall \w|no (network|mount) namespace can be made`)
)

// report prints each package's closing line and the output of the tests that failed or never ended.
func report(out io.Writer, in io.Reader, resultsFile string) error {
	var results bytes.Buffer
	pending := map[string]map[string][]byte{} // output by package and test
	flush := func(pkg string) {
		for _, test := range slices.Backward(slices.Sorted(maps.Keys(pending[pkg]))) { // the package's own lines come last
			fmt.Fprintf(out, "%s", pending[pkg][test])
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
			flush(e.Package)
		case hasEnded:
			output := string(pending[e.Package][e.Test])
			delete(pending[e.Package], e.Test)
			// The detector's report goes to whichever test spoke last.
			if e.Action == "fail" || strings.Contains(output, "WARNING: DATA RACE") {
				fmt.Fprint(out, output)
			}
			if e.Action == "skip" {
				messages := logPrefix.Split(output, -1)
				e.Output = strings.Join(strings.Fields(messages[len(messages)-1]), " ")
			}
			if err := json.NewEncoder(&results).Encode(e); err != nil {
				return err
			}
		}
	}
	for pkg := range pending {
		flush(pkg)
	}
	file, err := os.OpenFile(resultsFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	_, err = file.Write(results.Bytes()) // in one piece, since other reports append too
	return errors.Join(lines.Err(), err, file.Close())
}

// summarize counts a test once for each file, by its last result there.
func summarize(out io.Writer, resultsFiles []string, inCI bool) error {
	counts, skips := map[string]int{}, map[string]bool{} // whether the skip lacks a tool
	for _, file := range resultsFiles {
		results, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		last := map[string]event{}
		for line := range bytes.Lines(results) {
			var e event
			if err := json.Unmarshal(line, &e); err != nil {
				return fmt.Errorf("%s: %w", file, err)
			}
			last[strings.TrimPrefix(e.Package, mainModule+"/")+" "+e.Test] = e
		}
		for test, e := range last {
			counts[e.Action]++
			if e.Action == "skip" {
				skips[test+": "+e.Output] = lacksTool.MatchString(e.Output)
			}
		}
	}
	var errs []error
	for _, skip := range slices.Sorted(maps.Keys(skips)) {
		fmt.Fprintln(out, "skipped", skip)
		if skips[skip] && inCI {
			errs = append(errs, errors.New("CI lacks a right, or a tool that belongs in install_tools: "+skip))
		}
	}
	fmt.Fprintf(out, "%d passed, %d failed, %d skipped\n", counts["pass"], counts["fail"], counts["skip"])
	return errors.Join(errs...)
}
