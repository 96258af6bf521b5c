package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// record is a result as a raw table shows it.
type record struct {
	area, work, ours, theirs, peer, ratio, target, verdict, spread, load string

	run string // date, rounds, machine and command; the table has its number
}

var resultColumns = []string{"area", "work", "ours", "peer's", "peer", "ratio", "target", "verdict", "spread", "load"}

func (r record) cells() []string {
	return []string{r.area, r.work, r.ours, r.theirs, r.peer, r.ratio, r.target, r.verdict, r.spread, r.load}
}

// isOf reports whether r is a result of the row. A row with a total appends a count to its work.
func (r record) isOf(of row) bool {
	return r.area == of.area && r.peer == of.peer &&
		(r.work == of.work || of.total != nil && strings.HasPrefix(r.work, of.work+": "))
}

func (r result) toRecord() record {
	out := record{area: r.Area, work: r.Work, peer: r.Peer, target: r.Target, verdict: string(r.Verdict), load: r.Load}
	if r.Error != "" {
		out.verdict += ": " + strings.NewReplacer("\n", " ", "|", "/").Replace(r.Error)
		return out
	}

	out.ours = formatQuantity(r.Ours, r.Unit)
	if r.Theirs != nil {
		out.theirs = formatQuantity(*r.Theirs, r.Unit)
	}
	if r.Ratio != nil {
		out.ratio = formatRatio(*r.Ratio)
	}

	if len(r.Spread) == 2 {
		unit := r.Unit
		if r.spreadIsRatio {
			unit = "×"
		}
		out.spread = formatRange(r.Spread[0], r.Spread[1], unit)
	}

	return out
}

var plainArgument = regexp.MustCompile(`^[\w=./-]+$`)

// describeRun returns what a reader needs to repeat this run, whose command line had args.
func describeRun(rounds int, args []string) string {
	command := "cd bench && go run ."
	for _, arg := range args {
		if !plainArgument.MatchString(arg) {
			arg = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		}
		command += " " + arg
	}

	count := fmt.Sprint(rounds, " rounds")
	if rounds == 1 {
		count = "1 round"
	}

	return fmt.Sprintf("%s, %s, %s, `%s`", time.Now().Format(time.DateOnly), count, describeMachine(), command)
}

// recordResults puts the results of a run into their areas' tables, in the order of all. A row that did not run, or
// could not, keeps its record. Records of rows that are not in all are dropped.
func recordResults(dir string, all []row, results []result, run string) error {
	var fresh []record
	for _, res := range results {
		if r := res.toRecord(); res.Verdict != unjudged {
			r.run = run
			fresh = append(fresh, r)
		}
	}

	for _, area := range areaNames(all) {
		if !slices.ContainsFunc(fresh, func(r record) bool { return r.area == area }) {
			continue
		}

		old, err := readRecords(dir, area)
		if err != nil {
			return err
		}

		var merged []record
		newestFirst := slices.Concat(fresh, old)
		for _, of := range all {
			i := slices.IndexFunc(newestFirst, func(r record) bool { return r.isOf(of) })
			if i >= 0 && of.area == area {
				merged = append(merged, newestFirst[i])
			}
		}

		if err := writeRawTable(dir, area, formatRecords(area, merged)); err != nil {
			return err
		}
	}

	return nil
}

// formatRecords returns an area's table, and below it the numbered list of the runs that its rows come from.
func formatRecords(area string, records []record) string {
	table := "## " + area + "\n\n" + formatHeader(append(slices.Clone(resultColumns), "run"))
	var runs []string
	for _, r := range records {
		if !slices.Contains(runs, r.run) {
			runs = append(runs, r.run)
		}
		table += formatLine(append(r.cells(), strconv.Itoa(slices.Index(runs, r.run)+1))...)
	}

	table += "\n"
	for i, run := range runs {
		table += fmt.Sprintf("%d. %s\n", i+1, run)
	}

	return table
}

var runLine = regexp.MustCompile(`(?m)^(\d+)\. (.*)$`)

// readRecords reads what formatRecords wrote. An area without a table has no records.
func readRecords(dir, area string) ([]record, error) {
	path := rawTablePath(dir, area)
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	section := readSection(text, area)
	runs := map[string]string{}
	for _, m := range runLine.FindAllStringSubmatch(section, -1) {
		runs[m[1]] = m[2]
	}

	var records []record
	for line := range strings.Lines(section) {
		if !strings.HasPrefix(line, "| "+area+" | ") {
			continue
		}
		c := strings.Split(strings.Trim(line, "| \n"), " | ")
		if len(c) != len(resultColumns)+1 || runs[c[10]] == "" {
			return nil, fmt.Errorf("%s: want %d columns and the number of a run in %q", path, len(resultColumns), line)
		}
		records = append(records, record{c[0], c[1], c[2], c[3], c[4], c[5], c[6], c[7], c[8], c[9], runs[c[10]]})
	}

	return records, nil
}

// readAllRecords reads the tables of all areas.
func readAllRecords(dir string) (all []record, err error) {
	for _, area := range areaNames(rows) {
		records, err := readRecords(dir, area)
		if err != nil {
			return nil, err
		}
		all = append(all, records...)
	}
	return all, nil
}
