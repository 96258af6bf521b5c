// Bench compares clusterparts with the systems that do one of its jobs alone: each row does one piece of work
// with ours and with the peer, in turns, in one run, and reports the ratio beside its target.
//
//	go run . [-quick] [-json] [-write] [-limits] [-run regexp] [area…]
//	go run . -sizes | -packing dir | -headlines
//
// With no area it runs all; -h lists them. The exit status is 1 where a row misses its target, else 2 where a peer is
// missing and a row could not be judged.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"iter"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

// rows are all comparisons, by area.
var rows = slices.Concat(
	embedRows,
	embeddedStoreRows(), diskRows,
	raftstoreRows, leaseRows(), watchRows, clientRows, etcdAPIRows, raftstoreStateRows, raftstoreFailoverRows,
	counterRows(), idleRows(), leadRows, shardRows,
	membershipRows, virtualRows,
	schedulerRows, schedulerGrowthRows, gangGrowthRows, preemptionGrowthRows,
	serviceRows, eventRows(), podConnectRows(), kubeProxyRows(), trackerRows(), serviceGrowthRows,
	dnsRows(), dnsGrowthRows,
	netpolicyRows, policyPathRows(), policyProgramRows(), policyStressRows,
	clusterRows(),
	gatewayRows(), gatewayGrowthRows,
	failoverRows(),
	containerRows(),
	poolRows(),
	apiServerRows(), envtestRows(),
	fleet.rows(), admittedFleet.rows(),
)

// The number of rounds, without and with -quick.
const (
	fullRounds  = 7
	quickRounds = 3
)

func main() {
	args := os.Args[1:]

	// Some rows start this program again, as a pod or as a node.
	var code int
	var err error
	switch {
	case len(args) == 2 && args[0] == podArgument:
		err = listenAsPod(args[1])
	case len(args) == 4 && restarters[args[0]] != nil:
		err = restarters[args[0]](args[1], args[2], args[3])
	default:
		code, err = runCommand(parseFlags())
	}

	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		code = 1
	}
	os.Exit(code)
}

// options is the command line.
type options struct {
	quick, asJSON, write bool
	onlyLimits           bool
	areas                []string
	pattern              string
	fleet                fleetSettings

	// Each of these runs instead of the rows.
	headlinesOnly, bySize bool
	traces                string
}

func parseFlags() options {
	var opt options
	flag.BoolVar(&opt.quick, "quick", false, "3 rounds a row instead of 7, and at most 25 minutes an area")
	flag.BoolVar(&opt.asJSON, "json", false, "print one JSON object a row")
	flag.BoolVar(&opt.write, "write", false, "record the rows in results/ and regenerate the summaries")
	flag.StringVar(&opt.pattern, "run", "", "only rows whose \"work | peer\" matches this regular expression")
	flag.BoolVar(&opt.onlyLimits, "limits", false, "only rows with a regression limit")
	fleetFlags := defineFleetFlags()

	flag.BoolVar(&opt.bySize, "sizes", false,
		"compare membership with 10 to 500 members instead, and put the table into results/")
	flag.StringVar(&opt.traces, "packing", "",
		"compare the GPU packing policies on the traces in this `directory` instead, and put table and plot into results/")
	flag.BoolVar(&opt.headlinesOnly, "headlines", false,
		"measure nothing; regenerate the summaries in README.md and docs/benchmarks.md from the raw tables")

	flag.Usage = printUsage
	flag.Parse()

	opt.areas = flag.Args()
	opt.fleet = fleetFlags(opt.quick)
	return opt
}

// runCommand returns the exit status.
func runCommand(opt options) (int, error) {
	*fleet = *newFleetArea(opt.fleet) // in place, since its rows point into it
	*admittedFleet = *newAdmittedArea(opt.fleet)

	candidates := rows
	if opt.onlyLimits {
		candidates = slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return !r.target.isRegressionLimit })
	}

	chosen, err := chooseRows(candidates, opt.areas, opt.pattern)
	if err != nil {
		return 0, err
	}

	defer removeBuilt()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	switch {
	case opt.headlinesOnly:
		return 0, writeSummaries()
	case opt.bySize:
		return 0, runSizes(ctx, resultsDir)
	case opt.traces != "":
		return 0, runPacking(ctx, resultsDir, opt.traces)
	default:
		return runBenchmarks(ctx, chosen, opt.quick, opt.asJSON, opt.write), nil
	}
}

func printUsage() {
	w := flag.CommandLine.Output()
	fmt.Fprintf(w, "usage: go run . [flags] [area…]\n\nareas: %s\n\n", strings.Join(areaNames(rows), ", "))
	flag.PrintDefaults()
	fmt.Fprintln(
		w,
		"\nexit status: 0 every target is met, 1 one is missed, 2 one cannot be judged: a peer is missing (peers/build builds it)",
	)
}

// chooseRows returns the rows of the areas, or of all areas if none is named, that match pattern.
func chooseRows(all []row, areas []string, pattern string) ([]row, error) {
	match, err := regexp.Compile(pattern)
	if err != nil {
		return nil, fmt.Errorf("-run: %w", err)
	}

	for _, want := range areas {
		if !slices.ContainsFunc(all, func(r row) bool { return areaMatches(r.area, want) }) {
			return nil, fmt.Errorf("no area %q; there are %s", want, strings.Join(areaNames(all), ", "))
		}
	}

	chosen := slices.DeleteFunc(slices.Clone(all), func(r row) bool {
		inArea := len(areas) == 0 || slices.ContainsFunc(areas, func(want string) bool {
			return areaMatches(r.area, want)
		})
		return !inArea || !match.MatchString(r.work+" | "+r.peer)
	})

	if len(chosen) == 0 {
		return nil, fmt.Errorf("-run: no row matches %q", pattern)
	}

	for _, want := range areas {
		if !slices.ContainsFunc(chosen, func(r row) bool { return areaMatches(r.area, want) }) {
			return nil, fmt.Errorf("-run: no row of the area %s matches %q", want, pattern)
		}
	}

	return chosen, nil
}

// runBenchmarks runs the chosen rows and returns the exit status.
func runBenchmarks(ctx context.Context, chosen []row, quick, asJSON, write bool) int {
	rounds, limit := fullRounds, time.Hour
	if quick {
		rounds, limit = quickRounds, 25*time.Minute
	}

	for _, r := range chosen {
		if r.prepare != nil {
			r.prepare()
		}
	}

	var results []result
	if !asJSON {
		fmt.Print(formatHeader(resultColumns))
	}

	for _, area := range areaNames(chosen) {
		for res := range runArea(ctx, chosen, area, rounds, limit) {
			results = append(results, res)
			if asJSON {
				if err := json.NewEncoder(os.Stdout).Encode(res); err != nil {
					fmt.Fprintln(os.Stderr, "bench:", err)
					return 1
				}
			} else {
				fmt.Print(formatLine(res.toRecord().cells()...))
			}
		}
	}

	if ctx.Err() != nil {
		fmt.Fprintln(os.Stderr, "bench: interrupted")
		return 1
	}

	if write {
		mostRounds := 0
		for _, r := range chosen {
			mostRounds = max(mostRounds, r.limitRounds(rounds))
		}

		err := errors.Join(recordResults(resultsDir, rows, results, describeRun(mostRounds, os.Args[1:])),
			fleet.recordPoints(resultsDir), writeSummaries())
		if err != nil {
			fmt.Fprintln(os.Stderr, "bench:", err)
			return 1
		}
	}

	return exitStatus(results)
}

// areaMatches says whether an area is the one wanted or a part of it: raftstore-state is one of raftstore.
func areaMatches(area, want string) bool { return area == want || strings.HasPrefix(area, want+"-") }

// runArea runs the rows of an area. Rows that do not finish within limit fail.
func runArea(ctx context.Context, rows []row, area string, rounds int, limit time.Duration) iter.Seq[result] {
	return func(yield func(result) bool) {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()

		for _, r := range rows {
			if r.area == area && ctx.Err() != nil {
				if !yield(r.summarize(nil, nil, nil, ctx.Err())) {
					return
				}
			} else if r.area == area && !yield(r.runRounds(ctx, rounds)) {
				return
			}
		}
	}
}

// exitStatus is 1 where a target is missed, else 2 where a row could not be judged.
func exitStatus(results []result) int {
	code := 0
	for _, r := range results {
		switch r.Verdict {
		case met, noRegression, measured:
		case unjudged:
			code = 2
		default:
			return 1
		}
	}

	return code
}

// areaNames are the areas of rows, in order.
func areaNames(rows []row) []string {
	var all []string
	for _, r := range rows {
		if !slices.Contains(all, r.area) {
			all = append(all, r.area)
		}
	}
	return all
}
