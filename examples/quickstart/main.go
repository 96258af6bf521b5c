// Quickstart is a cluster in one process: three nodes that vote and two that run pods, on package cluster, which has
// all six parts of clusterparts. It needs no privileges, checks each step from outside, and exits with status 1 where
// one fails.
//
//	go run ./examples/quickstart [-stay] [-json] [-mode auto|kernel|userspace] [-break step]
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/netns"
)

// insideEnv marks the process that runs in a network namespace of its own.
const insideEnv = "CLUSTERPARTS_QUICKSTART_INSIDE"

type options struct {
	json      bool
	stay      bool
	mode      string
	breakStep string
	limit     time.Duration
}

func main() {
	tool := cli.Tool{Name: "quickstart", Dispatch: dispatch}
	os.Exit(tool.Run(context.Background(), os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}

func dispatch(_ context.Context, args []string, _ io.Reader, _, stderr io.Writer) int {
	opt, err := parseFlags(args, stderr)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		fmt.Fprintln(stderr, "quickstart:", err)
		return 2
	}
	return run(opt)
}

func parseFlags(args []string, usage io.Writer) (options, error) {
	var opt options
	f := flag.NewFlagSet("quickstart", flag.ContinueOnError)
	f.SetOutput(usage)
	cli.OutputFlag(f, &opt.json, "one object per line")
	f.StringVar(&opt.mode, "mode", "auto",
		"where packets go: kernel (nftables in a namespace of its own), userspace, or auto: kernel where permitted")
	f.StringVar(&opt.breakStep, "break", "", "sabotage a step, which must then fail: "+strings.Join(stepNames(), ", "))
	f.DurationVar(&opt.limit, "limit", 4*time.Minute,
		"how long a step may take; a silent node counts as dead within an eighth of that, from 5s to 1m")
	f.BoolVar(&opt.stay, "stay", false, "keep the cluster running until Ctrl-C, and print its dashboard's address")

	f.Usage = func() {
		fmt.Fprint(f.Output(), "usage: quickstart [flags]\n\n"+
			"A cluster in one process, explained and checked step by step. Exit status 1: a step failed.\n\n")
		f.PrintDefaults()
	}

	if err := cli.Parse(f, args); err != nil {
		return opt, err
	}

	var err error
	switch {
	case f.NArg() > 0:
		err = fmt.Errorf("unexpected %q", f.Arg(0))
	case !slices.Contains([]string{"auto", "kernel", "userspace"}, opt.mode):
		err = fmt.Errorf("-mode is auto, kernel or userspace, not %q", opt.mode)
	case opt.breakStep != "" && !slices.Contains(stepNames(), opt.breakStep):
		err = fmt.Errorf("-break has no step %q; there are %s", opt.breakStep, strings.Join(stepNames(), ", "))
	case opt.limit <= 0:
		err = errors.New("-limit must be more than 0")
	}

	return opt, err
}

func stepNames() []string {
	var names []string
	for _, s := range steps {
		names = append(names, s.name)
	}
	return names
}

// describeMode says what serves the virtual IP and the policy, and what the steps therefore cannot show.
func describeMode(r *report, kernel bool) {
	switch {
	case kernel:
		r.printf("virtual IP and policy are nftables rules, met by real packets between network namespaces")
		return
	case loopback.IsSingle():
		r.printf("this machine has only 127.0.0.1, whose ports stand in for the addresses of pods and services")
		r.printf("virtual IP and policy are a dialer in the client's node, which asks the policy's evaluator")
	default:
		r.printf("virtual IP and policy are a proxy in user space, which asks the policy's evaluator")
	}

	r.printf("not enforced without Linux's kernel: the policy (step deny), against a pod that connects past its node")
	r.printf("not shown without Linux's kernel: a virtual IP that works while its node is down (step restart)")
}

func run(opt options) int {
	var dashboard net.Listener
	if opt.stay {
		var err error
		dashboard, err = listenForBrowser()
		if err != nil {
			fmt.Fprintln(os.Stderr, "quickstart: opening the dashboard's port:", err)
			return 1
		}
		defer dashboard.Close()
	}

	var refused error // why kernel mode is unavailable
	if opt.mode != "userspace" && os.Getenv(insideEnv) == "" {
		code, err := runInNamespace(dashboard)
		if err == nil {
			return code
		}
		refused = err
	}

	r := &report{out: os.Stdout, json: opt.json, began: time.Now()}
	r.beginStep("start", "A cluster in one process: five nodes, made of six parts.")
	r.printf("the parts: membership, raftstore, scheduler, service, dns, netpolicy")
	if opt.mode != "userspace" && refused == nil {
		refused = errors.Join(netns.Loopback(), kernelUsable())
	}

	kernel := opt.mode != "userspace" && refused == nil
	if opt.mode == "kernel" && !kernel {
		r.endStep(refused)
		return 1
	}

	if refused != nil {
		r.printf("nftables cannot be used here: %v", refused)
	}

	describeMode(r, kernel)
	r.endStep(nil)

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()

	s := &story{report: r, breakStep: opt.breakStep, limit: opt.limit, kernel: kernel, dashboard: dashboard}
	s.secret = rand.Text()
	if err := s.runSteps(ctx); err != nil {
		if opt.json {
			r.endStep(err)
		} else {
			fmt.Fprintf(os.Stdout, "\nFAILED: %v\n", err)
		}
		return 1
	}

	if !opt.json {
		took := time.Since(r.began) - s.stayed
		fmt.Fprintf(os.Stdout, "\nAll %d steps held, in %.1f s.\n", len(steps), took.Seconds())
		if !opt.stay {
			fmt.Fprintln(os.Stdout, "With -stay, the cluster keeps running, and you can open its dashboard.")
		}
	}

	return 0
}
