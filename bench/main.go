// Bench compares clusterparts with the systems that do one of its jobs alone: each row does one piece of work
// with ours and with the peer, in turns, in one run, and reports the ratio beside its bar.
//
//	go run . [-quick] [-json] [-write | -run regexp] [area…]
//	go run . -sizes | -packing dir | -headlines
//
// Areas: embed, raftstore (with the parts raftstore-watch and raftstore-state, which can be named alone), membership (with
// membership-serf and membership-paused), scheduler, service (with service-kube and service-tracker), dns, netpolicy,
// cluster, gateway; none named: all.
// The exit status is 1 where a row misses its bar, else 2 where a peer is missing and a row could not be judged.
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
var rows = slices.Concat(embedRows, raftstoreRows, leaseRows(), watchRows, clientRows, etcdAPIRows, raftstoreStateRows, raftstoreFailoverRows, membershipRows, virtualRows, schedulerRows, serviceRows, eventRows(), podConnectRows(), memoryRows(), kubeProxyRows(), trackerRows(), dnsRows(), netpolicyRows, policyPathRows(), policyEventRows(), policyProgramRows(), policyStressRows(), policyDecideRows(), clusterRows(), gatewayRows())

// quickRounds is the number of rounds with -quick.
const quickRounds = 3

func main() {
	if len(os.Args) == 3 && os.Args[1] == podArgument {
		fmt.Fprintln(os.Stderr, "bench:", listenAsPod(os.Args[2]))
		os.Exit(1)
	}
	if len(os.Args) == 5 && os.Args[1] == nodeArgument {
		if err := restartAsNode(os.Args[2], os.Args[3], os.Args[4]); err != nil {
			fmt.Fprintln(os.Stderr, "bench:", err)
			os.Exit(1)
		}
		return
	}
	quick := flag.Bool("quick", false, "3 rounds a row instead of 7, and at most 10 minutes an area")
	asJSON := flag.Bool("json", false, "print one JSON object a row")
	write := flag.Bool("write", false, "write the tables to ../docs/benchmarks/ and regenerate the headlines")
	only := flag.String("run", "", "only rows whose work matches this regular expression")
	bySize := flag.Bool("sizes", false, "compare membership with 10 to 500 members instead, and put table and plot into ../docs")
	traces := flag.String("packing", "", "compare the GPU packing policies on the traces in this `directory` instead, and put table and plot into ../docs")
	headlinesOnly := flag.Bool("headlines", false, "measure nothing; regenerate the headline table and chart from the raw tables")
	flag.Usage = printUsage
	flag.Parse()
	match, err := regexp.Compile(*only)
	if err != nil || *write && *only != "" {
		fmt.Fprintln(os.Stderr, "bench: -run takes a regular expression, and -write all rows of an area:", err)
		os.Exit(1)
	}
	rows = slices.DeleteFunc(rows, func(r row) bool { return !match.MatchString(r.work) })
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := 0
	switch {
	case *headlinesOnly:
		err = writeHeadlines(docsDir)
	case *bySize:
		err = runSizes(ctx, docsDir)
	case *traces != "":
		err = runPacking(ctx, docsDir, *traces)
	default:
		code = runBenchmarks(ctx, flag.Args(), *quick, *asJSON, *write)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		code = 1
	}
	stop()
	removeBuilt()
	os.Exit(code)
}

func printUsage() {
	w := flag.CommandLine.Output()
	fmt.Fprintf(w, "usage: go run . [flags] [area…]\n\nareas: %s\n\n", strings.Join(areaNames(rows), ", "))
	flag.PrintDefaults()
	fmt.Fprintln(w, "\nexit status: 0 every bar holds, 1 one is missed, 2 one cannot be judged: a peer is missing (peers/build builds it)")
}

// runBenchmarks runs the rows of the areas wanted and returns the exit status.
func runBenchmarks(ctx context.Context, want []string, quick, asJSON, write bool) int {
	for _, a := range want {
		if !slices.ContainsFunc(areaNames(rows), func(area string) bool { return areaMatches(area, a) }) {
			fmt.Fprintf(os.Stderr, "bench: no area %q; there are %s\n", a, strings.Join(areaNames(rows), ", "))
			return 1
		}
	}
	rounds, limit := 7, time.Hour
	if quick {
		rounds, limit = quickRounds, 10*time.Minute
	}
	var results []result
	if !asJSON {
		fmt.Print(tableHeader)
	}
	for _, area := range areaNames(rows) {
		if len(want) > 0 && !slices.ContainsFunc(want, func(w string) bool { return areaMatches(area, w) }) {
			continue
		}
		for res := range runArea(ctx, rows, area, rounds, limit) {
			results = append(results, res)
			if asJSON {
				if err := json.NewEncoder(os.Stdout).Encode(res); err != nil {
					fmt.Fprintln(os.Stderr, "bench:", err)
					return 1
				}
			} else {
				fmt.Print(res.formatMarkdown())
			}
		}
	}
	if ctx.Err() != nil {
		fmt.Fprintln(os.Stderr, "bench: interrupted")
		return 1
	}
	if write {
		if err := errors.Join(writeResults(docsDir, results), writeHeadlines(docsDir)); err != nil {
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

// exitStatus is 1 where a bar is missed, else 2 where a row could not be judged.
func exitStatus(results []result) int {
	code := 0
	for _, r := range results {
		switch r.Verdict {
		case held:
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
