package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// The pages that quote the raw tables, relative to this module.
const (
	readmePath         = "../README.md"
	benchmarksPagePath = "../docs/benchmarks.md"
)

// selector chooses records by their area, a regular expression for their work, and a substring of their peer.
type selector struct{ area, work, peer string }

func (s selector) matches(area, work, peer string) bool {
	return area == s.area && strings.Contains(peer, s.peer) && regexp.MustCompile(s.work).MatchString(work)
}

// findOne returns the only record that matches, which must have a figure.
func (s selector) findOne(records []record) (record, error) {
	var found []record
	for _, r := range records {
		if s.matches(r.area, r.work, r.peer) && r.ours != "" {
			found = append(found, r)
		}
	}

	if len(found) != 1 {
		return record{}, fmt.Errorf("%q matches %d rows with figures, want 1", s, len(found))
	}

	return found[0], nil
}

// findLeast returns the matching record in which our advantage is the least.
func (s selector) findLeast(
	records []record, advantageOf func(record) (float64, error),
) (strongest record, least float64, _ error) {
	for _, r := range records {
		if !s.matches(r.area, r.work, r.peer) {
			continue
		}

		advantage, err := advantageOf(r)
		if err != nil {
			return record{}, 0, err
		}
		if least == 0 || advantage < least {
			strongest, least = r, advantage
		}
	}

	if least == 0 {
		return record{}, 0, fmt.Errorf("%q matches no row", s)
	}

	return strongest, least, nil
}

// advantage returns the record's ratio or its inverse, so that above 1 is in our favour.
func (r record) advantage() (float64, error) {
	ratio, err := parseRatio(r.ratio)
	if err != nil || ratio <= 0 {
		return 0, fmt.Errorf("row %q: invalid ratio %q", r.work, r.ratio)
	}
	if r.isLowerBetter() {
		return 1 / ratio, nil
	}
	return ratio, nil
}

// isLowerBetter goes by the target. Without one, only a rate is better if it is higher.
func (r record) isLowerBetter() bool {
	if r.target == "" {
		return !strings.HasSuffix(r.ours, "/s")
	}
	return strings.HasPrefix(r.target, "≤")
}

// renderSummaries returns the files that quote the raw tables, by path, as they follow from them.
func renderSummaries() (map[string][]byte, error) {
	records, err := readAllRecords(resultsDir)
	if err != nil {
		return nil, err
	}

	page, err1 := os.ReadFile(benchmarksPagePath)
	readme, err2 := os.ReadFile(readmePath)
	headlines, err3 := findHeadlines(records)
	claims, err4 := formatClaims(readmeClaims, records)

	points, err5 := readFleetPoints(resultsDir)
	if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
		return nil, err
	}

	page = replaceSection(page, "headlines", formatHeadlines(headlines))

	files := map[string][]byte{
		benchmarksPagePath: page,
		readmePath:         replaceSection(readme, "speed", claims),
		filepath.Join(resultsDir, "headlines.svg"): []byte(drawHeadlineChart(headlines)),
	}
	if len(points) > 0 {
		files[filepath.Join(resultsDir, "fleet.svg")] = []byte(drawFleetPlot(points))
	}

	return files, nil
}

func writeSummaries() error {
	files, err := renderSummaries()
	if err != nil {
		return err
	}

	for path, content := range files {
		if err := os.WriteFile(path, content, 0o644); err != nil {
			return err
		}
	}

	return nil
}
