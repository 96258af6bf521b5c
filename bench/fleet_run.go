package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
)

// fleetSize is that of a cluster.
type fleetSize struct {
	Servers, Workers, Pods int
	Replicas               int // pods of each set and its service
	Pretended              int // the workers that only speak the protocol

	Chart bool `json:"-"` // the pods are those of a Helm chart, and not minimal ones
}

func (s fleetSize) String() string {
	servers, workers := "1 server", "workers"
	if s.Servers > 1 {
		servers = fmt.Sprint(s.Servers, " servers")
	}

	if s.Pretended == s.Workers {
		workers = "pretended workers"
	} else if s.Pretended > 0 {
		workers += " (" + formatThousands(s.Pretended) + " pretended)"
	}

	return fmt.Sprintf("%s, %s %s, %s pods, %s services",
		servers, formatThousands(s.Workers), workers, formatThousands(s.Pods), formatThousands(s.Pods/s.Replicas))
}

type fleetFigures map[string]float64

// stepResult is a line that benchfleet prints.
type stepResult struct {
	Step, Error string
	Invalid     string // why the step says nothing about the cluster
	Figures     fleetFigures
}

// fleetRun is one run of benchfleet. The first row that needs it takes the steps of all chosen rows, so no two clusters
// exist at once.
type fleetRun struct {
	fleetSize
	flags, steps []string
	profiles     string

	results map[string]stepResult // nil until it has run
	err     error
}

func (r *fleetRun) figure(ctx context.Context, step, name string) (float64, error) {
	if r.results == nil {
		r.results = map[string]stepResult{}
		r.err = r.takeSteps(ctx)
	}

	if why := r.results[step].Invalid; why != "" {
		return 0, fmt.Errorf("%w: the run is invalid: %s", errUnjudged, why)
	}

	figure, known := r.results[step].Figures[name]
	if problem := r.results[step].Error; problem != "" {
		return 0, errors.New(problem)
	} else if !known {
		return 0, cmp.Or(r.err, fmt.Errorf("the step %s has no figure %s", step, name))
	}

	if fill := r.results["fill"].Figures; fill["podsLeftOut"] > 0 {
		return 0, fmt.Errorf("time or memory ran out after %s pods and %.0f s",
			formatThousands(r.Pods), fill["seconds"])
	}

	return figure, nil
}

func (r *fleetRun) takeSteps(ctx context.Context) error {
	if runtime.GOOS != "linux" {
		return fmt.Errorf("%w: it needs Linux", errUnjudged)
	}

	program, err := buildProgram(ctx, "../cluster/internal/testing/benchfleet")
	if err != nil {
		return err
	}

	args := []string{
		fmt.Sprint("-servers=", r.Servers),
		fmt.Sprint("-workers=", r.Workers),
		fmt.Sprint("-pods=", r.Pods),
		fmt.Sprint("-chart=", r.Chart),
		fmt.Sprint("-replicas=", r.Replicas),
		fmt.Sprint("-pretended=", r.Pretended),
	}
	if r.profiles != "" {
		args = append(args, "-profiles="+filepath.Join(r.profiles, fmt.Sprint(r.Workers, "-workers-", r.Pods, "-pods")))
	}

	cmd := exec.CommandContext(ctx, program, slices.Concat(r.flags, args, r.steps)...)
	// So that it removes its directories.
	cmd.Stderr, cmd.Cancel = os.Stderr, func() error { return cmd.Process.Signal(os.Interrupt) }

	out, err := cmd.StdoutPipe()
	if err = errors.Join(err, cmd.Start()); err != nil {
		return err
	}

	for lines := bufio.NewScanner(out); lines.Scan(); {
		var result stepResult
		fmt.Fprintln(os.Stderr, lines.Text())
		err = errors.Join(err, json.Unmarshal(lines.Bytes(), &result))
		r.results[result.Step] = result
		if result.Step == "fill" { // the later steps have only the pods that it has started
			r.Pods = int(result.Figures["pods"])
		}
	}

	return prefixError("benchfleet", errors.Join(err, cmd.Wait()))
}
