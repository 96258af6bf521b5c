// Place says where the pods of Kubernetes' manifests go, and why others stay pending; and it replays traces of
// clusters, to see how tightly they are packed.
//
//	kubectl get nodes,pods -A -o yaml | place explain
//	go run ./examples/place explain examples/place/testdata/shop.yaml
//	go run ./examples/place replay -nodes examples/place/testdata/nodes.csv -pods examples/place/testdata/pods.csv
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

const usage = `usage: place command [flags] [argument…]

  explain [manifest…]   say where pods go, and why others stay pending
  feasible [manifest…]  print a JSON line for each unbound pod: the feasible nodes, the first filter
                        failure on each other node, and the preemption victims
  replay                place the pods of a trace, in CSV, on its nodes

Manifests are files, folders, or standard input as - (the default), with Nodes, Pods, workloads, Namespaces,
PodGroups, PriorityClasses, ResourceQuotas, PodDisruptionBudgets, and storage objects.
"place command -h" has the flags.
Exit status: 0 done; 1 failed, or some input was rejected; 2 wrong arguments; 3 done, and a pod stays pending.
`

// The exit codes.
const (
	exitOK = iota
	exitFailed
	exitUsage
	exitPending
)

type options struct {
	json  bool
	pod   string
	paths []string

	nodes, pods string
	policies    string // separated by commas
	seed        uint64
	seeds       int
	asked       float64
	clock       bool
	plot        string
}

func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	tool := cli.Tool{Name: "place", Commands: []string{"explain", "feasible", "replay"}, Dispatch: dispatchCommand}
	return tool.Run(ctx, args, stdin, stdout, stderr)
}

func dispatchCommand(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	if len(args) == 0 || args[0] == "-h" {
		fmt.Fprint(stderr, usage)
		if len(args) == 0 {
			return exitUsage
		}
		return exitOK
	}

	var opt options
	f := flag.NewFlagSet("place "+args[0], flag.ContinueOnError)
	f.SetOutput(stderr)

	var cmd func() (int, error)
	switch args[0] {
	case "explain":
		f.StringVar(&opt.pod, "pod", "", "print the filter failures of this pod, `namespace/name`, on each node")
		cli.OutputFlag(f, &opt.json, "one object per pod")
		cmd = func() (int, error) { return runOnCluster((*cluster).runExplain, opt, stdin, stdout, stderr) }
	case "feasible":
		cli.OutputFlag(f, &opt.json, "one object per pod (the default)")
		opt.json = true
		cmd = func() (int, error) { return runOnCluster((*cluster).runFeasible, opt, stdin, stdout, stderr) }
	case "replay":
		declareReplayFlags(f, &opt)
		cmd = func() (int, error) { return runReplay(ctx, opt, stdout, stderr) }
	default:
		fmt.Fprintf(stderr, "place: no command %q\n%s", args[0], usage)
		return exitUsage
	}

	f.Usage = func() {
		fmt.Fprintf(f.Output(), "usage: place %s [flags] [argument…]\n\n%s\n\n", args[0], cli.Summary(usage, args[0]))
		f.PrintDefaults()
	}

	err := cli.Parse(f, args[1:])
	switch {
	case errors.Is(err, flag.ErrHelp):
		return exitOK
	case err != nil:
		fmt.Fprintf(stderr, "place %s: %v\n", args[0], err)
		return exitUsage
	}

	opt.paths = f.Args()
	code, err := cmd()
	if err != nil {
		fmt.Fprintf(stderr, "place %s: %v\n", args[0], err)
		if code != exitUsage {
			return exitFailed
		}
	}

	return code
}

func declareReplayFlags(f *flag.FlagSet, opt *options) {
	cli.OutputFlag(f, &opt.json, "one object per policy")
	f.StringVar(&opt.nodes, "nodes", "",
		"CSV `file` of nodes: sn, cpu_milli, memory_mib, gpu, model; may be compressed (.gz)")
	f.StringVar(&opt.pods, "pods", "",
		"CSV `file` of pods: name, cpu_milli, memory_mib, num_gpu, gpu_milli, gpu_spec, creation_time, deletion_time, scheduled_time")

	f.StringVar(&opt.policies, "policy", "Packing",
		"how to choose nodes, `names` separated by commas: BestFit, LeastAllocated, Balanced, DotProduct, Fragmentation, Packing")
	f.IntVar(&opt.seeds, "seeds", 10,
		"`number` of runs, each with the pods in another order; their mean is printed")
	f.Uint64Var(&opt.seed, "seed", 1,
		"`number` that shuffles the pods of the first run; 0: they come as in the file")
	f.StringVar(&opt.plot, "plot", "", "`file` for an SVG plot of allocated against requested capacity")
	f.Float64Var(&opt.asked, "asked", 1.3,
		"stop when the requests reach this `multiple` of the capacity; pods repeat if the trace has too few")
	f.BoolVar(&opt.clock, "clock", false,
		"let pods come and go at the trace's times, and wait where there is no room")
}
