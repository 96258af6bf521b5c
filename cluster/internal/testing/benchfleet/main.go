//go:build linux

// Benchfleet is our side of the area fleet of bench: it starts servers and workers as processes on the loopback
// interface, fills the cluster with pods, and then takes the steps that are named.
//
//	benchfleet [flags] [idle] [cost] [stall] [kill-server] [kill-leader] [restart-servers] [deaths]
//
// It prints its progress on standard error, and a JSON object for each step on standard output. With the step idle,
// all runs in a network namespace of its own, which needs root or user namespaces.
//
// The workers share a few processes, which can starve them of CPU as no real machine would. So a step reports how late
// their timers have fired, and its object has the field "invalid" if that explains a bad result.
//
// With -join it only runs pretended workers, for a server that another program has started.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"maps"
	"math"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"syscall"
	"time"
)

// Settings are the flags. Each child gets them too.
type Settings struct {
	Servers, Workers, Pods, Replicas int
	Pretended                        int
	PerProcess, Ahead                int
	Failover, Limit, Patience        time.Duration
	ServerGC, WorkerGC               int
	WorkerDir, Profiles              string
	Chart                            bool
}

// figures are a step's results by name.
type figures map[string]float64

type step struct {
	name string
	take func(*fleet, context.Context) (figures, error)
}

// steps are in the order in which they are taken. The first two always are.
var steps = []step{
	{"join", (*fleet).joinWorkers},
	{"fill", (*fleet).fillWithPods},
	{"idle", (*fleet).measureIdleCost},
	{"cost", (*fleet).measureWorkerCost},
	{"stall", (*fleet).stallWorker},
	{"kill-server", (*fleet).killFollower},
	{"kill-leader", (*fleet).killLeader},
	{"restart-servers", (*fleet).restartServers},
	{"deaths", (*fleet).killWorkers},
}

func main() {
	if len(os.Args) == 2 && os.Args[1] == childArgument {
		serveParent()
		return
	}

	var s Settings
	flag.IntVar(&s.Servers, "servers", 3, "1, 3 or 5")
	flag.IntVar(&s.Workers, "workers", 100, "40 to 19,000")
	flag.IntVar(&s.Pods, "pods", 0, "a multiple of -replicas, at most 180 a worker (default 30 a worker)")
	flag.IntVar(&s.Replicas, "replicas", 10, "pods of each set and its service")
	flag.IntVar(&s.Pretended, "pretended", 0,
		"so many of the workers only speak the protocol; the 20 with data planes are the last to")
	flag.BoolVar(&s.Chart, "chart", false, "the pods are those of a usual Helm chart; all workers must be pretended")
	flag.IntVar(&s.PerProcess, "per-process", 2500, "the most workers in one process")
	flag.IntVar(&s.Ahead, "ahead", 5000, "the most pods that are put and do not run yet")
	flag.DurationVar(&s.Failover, "failover", 30*time.Second, "Config.Failover")
	flag.DurationVar(&s.Limit, "limit", 40*time.Minute,
		"for the joins, and for the fill; the next steps go on with the pods that were put by then")
	flag.DurationVar(&s.Patience, "patience", 3*time.Minute, "for any one wait")
	flag.IntVar(&s.ServerGC, "server-gc", 100, "GOGC of the servers")
	flag.IntVar(&s.WorkerGC, "worker-gc", 50, "GOGC of the workers")
	flag.StringVar(&s.WorkerDir, "worker-dir", os.TempDir(), "where the workers have their `directory`")
	flag.StringVar(&s.Profiles, "profiles", "",
		"keep each process's log, and its CPU and heap profiles of each step, in this `directory`")
	server := flag.String("join", "", "only run pretended workers, for the server at this `address`")
	token := flag.String("token", "", "with -join, the workers' token")
	flag.Parse()

	s.Pods = cmp.Or(s.Pods, 30*s.Workers)
	log.SetFlags(log.Ltime)
	if *server != "" {
		log.Fatal(pretendFor(s, *server, *token))
	}

	if err := run(s, flag.Args()); err != nil {
		log.Fatal(err)
	}
}

func run(s Settings, wanted []string) (err error) {
	if !slices.Contains([]int{1, 3, 5}, s.Servers) || s.Workers < 40 || s.Workers > 19_000 ||
		min(s.Pods, s.Replicas, s.PerProcess) < 1 ||
		s.Pods%s.Replicas != 0 || s.Pods > 180*s.Workers || s.Ahead < s.Replicas {
		return errors.New("a size is out of range: see -h")
	}

	if s.Chart && s.Pretended < s.Workers {
		return errors.New("-chart needs all workers to be pretended")
	}

	for _, name := range wanted {
		if !slices.ContainsFunc(steps, func(s step) bool { return s.name == name }) {
			return fmt.Errorf("there is no step %q", name)
		}
	}

	if slices.Contains(wanted, "idle") {
		if err := isolateNetwork(); err != nil {
			return err
		}
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)

	go guardMemory(ctx, abort)
	f := &fleet{Settings: s, abort: abort, step: "start", lastProgress: time.Now()}
	defer func() { err = errors.Join(err, f.close()) }()

	log.Printf("%d servers, %d workers, %d pods", s.Servers, s.Workers, s.Pods)
	if err := f.startProcesses(ctx); err != nil {
		return err
	}

	for i, step := range chooseSteps(wanted) {
		f.beginProfiles(ctx, step.name)
		result, err := f.takeStep(ctx, step)
		if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
			return err
		}

		f.endProfiles(ctx)
		if ctx.Err() != nil || err != nil && i == 0 {
			return cmp.Or(err, context.Cause(ctx))
		}
	}

	return nil
}

// chooseSteps returns the first two steps, and each of the others as often as it is named.
func chooseSteps(wanted []string) []step {
	chosen := slices.Clone(steps[:2])
	for _, s := range steps[2:] {
		for _, name := range wanted {
			if name == s.name {
				chosen = append(chosen, s)
			}
		}
	}
	return chosen
}

// stepResult is a line of the output.
type stepResult struct {
	Step    string  `json:"step"`
	Figures figures `json:"figures"`
	Error   string  `json:"error,omitempty"`
	Invalid string  `json:"invalid,omitempty"` // why the figures and the error say nothing about the cluster
}

// takeStep returns the step's error, which the result has too.
func (f *fleet) takeStep(ctx context.Context, s step) (stepResult, error) {
	result := stepResult{Step: s.name, Figures: figures{}}
	f.takeLateness(ctx) // that of the steps before
	got, err := s.take(f, ctx)
	maps.Copy(result.Figures, got)

	// The step stall makes a process late on purpose.
	if s.name != "stall" && ctx.Err() == nil {
		lateness := f.takeLateness(ctx)
		result.Figures["timersLateSeconds"] = lateness.Seconds()
		result.Invalid = explainByLateness(got, err != nil, lateness, f.Failover)
	}

	for name, figure := range result.Figures {
		if figure != math.Trunc(figure) {
			result.Figures[name], _ = strconv.ParseFloat(fmt.Sprintf("%.4g", figure), 64)
		}
	}

	err = cmp.Or(err, context.Cause(ctx))
	if err != nil {
		result.Error = err.Error()
	}

	return result, err
}
