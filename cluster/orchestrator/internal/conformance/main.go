//go:build linux

// Command conformance runs Kubernetes' end-to-end tests on the orchestrator, and compares the results with
// tests.tsv. .ci/conformance builds what it needs, and calls it.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"
)

type options struct {
	orchestrator, tools, source, cache, list, logs string

	suite                      string
	processes, clusters, nodes int
	limit                      time.Duration
	passing, failing, record   bool
	script                     string
}

func main() {
	var o options
	flag.StringVar(&o.orchestrator, "orchestrator", "", "the `program` to test")
	flag.StringVar(&o.tools, "tools", "", "the `directory` with the programs that .ci/conformance builds")
	flag.StringVar(&o.source, "source", "", "the `directory` of the module k8s.io/kubernetes")
	flag.StringVar(&o.cache, "cache", "", "a `directory` for the images and the machines")
	flag.StringVar(&o.list, "list", "", "the `file` tests.tsv")
	flag.StringVar(&o.logs, "logs", "", "a `directory` for the output of each test and node")
	flag.StringVar(&o.suite, "suite", "", "only the tests of one `suite`: conformance, ordinary or netpol")
	flag.IntVar(&o.nodes, "nodes", zones, "a cluster has so many nodes, which are spread over three zones")
	flag.IntVar(&o.processes, "p", 20, "at most so many tests run at once on the shared cluster")
	flag.IntVar(&o.clusters, "clusters", 4, "at most so many serial tests run at once, each alone on a further cluster")
	flag.DurationVar(&o.limit, "limit", time.Minute,
		"how much longer than usual a test may take; usual is up to 1.5 times its seconds in the list")
	flag.BoolVar(&o.passing, "passing", false, "only the tests that the list has as passing")
	flag.BoolVar(&o.failing, "failing", false, "only the others")
	flag.BoolVar(&o.record, "record", false, "add new passes to the list, with their seconds")
	flag.StringVar(&o.script, "sh", "", "run this `script` on the server of such a cluster, in place of tests")
	flag.Parse()

	ctx, _ := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // it is no reason to stop, since any socket can raise it
	if err := runSuite(ctx, o, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "conformance:", err)
		os.Exit(1)
	}
}

func runSuite(ctx context.Context, o options, patterns []string) error {
	all, err := readList(o.list)
	if err != nil {
		return err
	}

	chosen, err := chooseTests(all, patterns)
	if err != nil {
		return err
	} else if o.processes < 1 || o.clusters < 1 || o.nodes < 1 {
		return errors.New("-p, -clusters and -nodes must be at least 1")
	} else if o.suite != "" && !slices.Contains(suites, o.suite) {
		return fmt.Errorf("-suite must be one of %v", suites)
	}

	chosen = slices.DeleteFunc(chosen, func(t *test) bool {
		if o.suite != "" && t.suite() != o.suite {
			return true
		}
		return o.passing && t.listed != passes || o.failing && t.listed == passes
	})
	if len(chosen) == 0 {
		return errors.New("the flags and arguments select no test")
	}

	r := &run{options: o}
	r.images, err = prepareImages(ctx, o)
	if err != nil {
		return fmt.Errorf("making the images: %w", err)
	} else if o.script != "" {
		return r.runScript(ctx)
	}

	began := time.Now()
	err = r.runTests(ctx, chosen)
	passed, added := recordPasses(chosen)
	if ctx.Err() == nil {
		err = errors.Join(err, checkListedPasses(chosen))
	}

	printSuites(chosen)
	fmt.Printf("%d of %d passed in %v, %d of them new; the logs are in %s\n",
		passed, len(chosen), time.Since(began).Round(time.Second), added, o.logs)
	if o.record {
		err = errors.Join(err, writeList(o.list, all))
	}

	return errors.Join(err, ctx.Err())
}

func printSuites(tests []*test) {
	passed, total := map[string]int{}, map[string]int{}
	for _, t := range tests {
		total[t.suite()]++
		if t.passed {
			passed[t.suite()]++
		}
	}

	for _, suite := range suites {
		if total[suite] > 0 {
			fmt.Printf("%s: %d of %d\n", suite, passed[suite], total[suite])
		}
	}
}

// recordPasses marks the tests that have passed for the list, and counts them and the new ones among them.
func recordPasses(tests []*test) (passed, added int) {
	for _, t := range tests {
		if !t.passed {
			continue
		}

		passed++
		if t.listed != passes {
			added++
			t.listed = passes
			t.seconds = int(t.took.Seconds()) + 1
		}
	}

	return passed, added
}

func checkListedPasses(tests []*test) error {
	var errs []error
	for _, t := range tests {
		if t.listed == passes && !t.passed {
			errs = append(errs, fmt.Errorf("%s is listed as passing, and has not passed", t.source))
		}
	}

	return errors.Join(errs...)
}
