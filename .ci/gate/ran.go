package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
)

// notRunStatus is not_run_status of .ci/verdicts.sh.
const notRunStatus = 77

var (
	errNoTest  = errors.New("no test has passed")
	errSkipped = errors.New("all tests were skipped")

	// verboseResult is a result in the output of go test -v.
	verboseResult = regexp.MustCompile(`--- (PASS|SKIP): (\S+) \(`)
	// strictSkip is what package internal/testing/need prints when it fails a test.
	strictSkip = regexp.MustCompile(`(this machine lacks .*), and CLUSTERPARTS_STRICT allows no skip`)
	// innerGroup is a group of a pattern that holds no other group.
	innerGroup = regexp.MustCompile(`\([^()]*\)`)
)

// checkRan checks that a test has passed for each alternative of the patterns, or any test if there is no pattern.
// go test itself passes if a pattern matches nothing, and if all tests skip.
func checkRan(file string, patterns []string) error {
	log, err := os.ReadFile(file)
	if err != nil {
		return err
	}

	results := withoutParents(parseResults(string(log)))

	var skipped error
	for _, pattern := range alternatives(cmp.Or(strings.Join(patterns, "|"), ".")) {
		err := checkAlternative(results, pattern)
		if errors.Is(err, errSkipped) {
			skipped = err // a failure of a later alternative matters more
		} else if err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
	}

	return skipped
}

func checkAlternative(results []event, pattern string) error {
	var levels []*regexp.Regexp
	for level := range strings.SplitSeq(pattern, "/") {
		compiled, err := regexp.Compile(level)
		if err != nil {
			return err
		}
		levels = append(levels, compiled)
	}

	verdict := fmt.Errorf("%w for -run %s", errNoTest, pattern)
	for _, e := range results {
		names := strings.Split(e.Test, "/")
		shared := min(len(names), len(levels))

		switch {
		case !slices.EqualFunc(levels[:shared], names[:shared], (*regexp.Regexp).MatchString):
		case e.Action == "pass" && shared == len(levels):
			return nil
		case e.Action == "skip":
			verdict = fmt.Errorf("%w for -run %s: %s: %s", errSkipped, pattern, e.Test, cmp.Or(e.Output, "see its log"))
		}
	}

	return verdict
}

// alternatives expands a pattern as a shell expands braces: A(B|C)|D gives AB, AC and D. A group must be plain, without
// flags or a quantifier. Package regexp/syntax would merge the alternatives.
func alternatives(pattern string) []string {
	at := innerGroup.FindStringIndex(pattern)
	if at == nil {
		return strings.Split(pattern, "|")
	}

	var all []string
	for choice := range strings.SplitSeq(pattern[at[0]+1:at[1]-1], "|") {
		all = append(all, alternatives(pattern[:at[0]]+choice+pattern[at[1]:])...)
	}

	slices.Sort(all)
	return slices.Compact(all)
}

// parseResults returns the passed and the skipped tests in the output of go test -json or go test -v.
func parseResults(log string) []event {
	var results []event
	for line := range strings.Lines(log) {
		var e event
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			if m := verboseResult.FindStringSubmatch(line); m != nil {
				e = event{Action: strings.ToLower(m[1]), Test: m[2]}
			}
		}

		if e.Test != "" && (e.Action == "pass" || e.Action == "skip") {
			results = append(results, e)
		}
	}

	return results
}

// withoutParents drops the tests that have subtests, since such a test passes even if all its subtests skip.
func withoutParents(results []event) []event {
	isParent := map[[2]string]bool{}
	for _, e := range results {
		for name := path.Dir(e.Test); len(name) > 1; name = path.Dir(name) {
			isParent[[2]string{e.Package, name}] = true
		}
	}

	return slices.DeleteFunc(results, func(e event) bool { return isParent[[2]string{e.Package, e.Test}] })
}

// printLacks prints what the failed tests in a file of results lack. It prints nothing if one has another cause.
func printLacks(out io.Writer, resultsFile string) error {
	last, err := readLastResults(resultsFile)
	if err != nil {
		return err
	}

	failures := slices.DeleteFunc(slices.Collect(maps.Values(last)), func(e event) bool { return e.Action != "fail" })

	lacks := map[string]bool{}
	for _, e := range withoutParents(failures) {
		m := strictSkip.FindStringSubmatch(e.Output)
		if m == nil {
			return nil
		}
		lacks[m[1]] = true
	}

	_, err = fmt.Fprint(out, strings.Join(slices.Sorted(maps.Keys(lacks)), "; "))
	return err
}
