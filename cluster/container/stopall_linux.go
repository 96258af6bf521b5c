package container

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/agent"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// stopper ends the containers of a directory that no Runtime has.
type stopper struct {
	cfg      Config
	dir      keeper.Dir
	graceEnd time.Time
}

func stopAll(ctx context.Context, cfg Config, maxGrace time.Duration) error {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	graceEnd := time.Now().Add(maxGrace)
	stop := func(dir keeper.Dir) error { return stopper{cfg, dir, graceEnd}.stopDir(ctx) }

	return whileLocked(cfg.Dir, func(dir keeper.Dir) error {
		origin := findOrigin(dir)
		if origin != dir && !isSameFile(string(origin), string(dir)) {
			if err := whileLocked(string(origin), stop); err != nil {
				return err
			}
		}

		if err := stop(dir); err != nil || origin == dir {
			return err
		}

		// A keeper is known by the path that it was started with, which may be a link by now.
		return origin.KillAll(ctx, listCgroupParents(cfg))
	})
}

// findOrigin returns the path from which the running containers were started.
func findOrigin(dir keeper.Dir) keeper.Dir {
	for _, run := range dir.ListUnfinished() {
		if origin := run.Origin(); origin != "" {
			return origin
		}
	}
	return dir
}

// stopDir also ends the containers on a disk that takes no writes.
func (s stopper) stopDir(ctx context.Context) error {
	var unmarked error
	pods := map[string]map[keeper.Ref]keeper.Unfinished{}
	for _, run := range s.dir.ListUnfinished() {
		unmarked = cmp.Or(run.MarkStopped(), unmarked)
		if pods[run.Ref.Pod] == nil {
			pods[run.Ref.Pod] = map[keeper.Ref]keeper.Unfinished{}
		}
		pods[run.Ref.Pod][run.Ref] = run
	}
	if unmarked != nil {
		s.cfg.Logger.Warn("the stop is not recorded, so a pod that is never restarted may count as finished",
			"error", unmarked)
	}

	grace, cancel := context.WithDeadline(ctx, s.graceEnd)
	defer cancel()

	for _, ofDaemonSets := range []bool{false, true} {
		var stopping sync.WaitGroup
		for id, runs := range pods {
			if owner := readOwner(s.dir, id); (owner.pod.Origin.Kind == workload.DaemonSet) == ofDaemonSets {
				stopping.Go(func() { s.stopPod(grace, owner, runs) })
			}
		}
		stopping.Wait()
	}

	if err := s.dir.KillAll(ctx, listCgroupParents(s.cfg)); err != nil {
		return err
	}
	if err := s.dir.RemoveStopped(); err != nil {
		return fmt.Errorf("removing the writable layers: %w", err)
	}

	return nil
}

// stopPod leaves debug containers, and the process that holds a shared PID namespace, to the kill.
func (s stopper) stopPod(ctx context.Context, owner podOwner, runs map[keeper.Ref]keeper.Unfinished) {
	grace, cancel := context.WithTimeout(ctx, owner.pod.GracePeriod())
	defer cancel()

	var stopping sync.WaitGroup
	if !owner.isKnown {
		for _, run := range runs {
			stopping.Go(func() { s.stopRun(ctx, grace, run, workload.Pod{}, nil) })
		}
		stopping.Wait()
		return
	}

	// All hooks begin at once. A sidecar's signal waits for the containers that were started after it.
	var later []chan struct{}
	for _, c := range slices.Backward(owner.pod.AllContainers()) {
		run, found := runs[owner.findRun(c.Name)]
		if !found {
			continue
		}

		var awaited []chan struct{}
		if c.Sidecar {
			awaited = later
		}

		ended := make(chan struct{})
		later = append(later, ended)
		stopping.Go(func() {
			defer close(ended)
			s.stopRun(ctx, grace, run, owner.pod.Only(c), awaited)
		})
	}

	stopping.Wait()
}

// stopRun takes the pod with only the run's container. The signal comes when all of awaited are closed, or grace ends.
func (s stopper) stopRun(ctx, grace context.Context, run keeper.Unfinished, pod workload.Pod, awaited []chan struct{}) {
	if !run.Lives() || ctx.Err() != nil {
		return
	}

	run.Resume(ctx)
	if err := s.runPreStop(grace, run, pod); err != nil {
		s.cfg.Logger.Warn("a preStop hook has failed", "pod", pod.Key(), "container", pod.MainName(), "error", err)
	}
	for _, ended := range awaited {
		select {
		case <-ended:
		case <-grace.Done():
		}
	}

	end, _ := grace.Deadline()
	ctx, cancel := context.WithTimeout(ctx, max(time.Until(end), min(pod.GracePeriod(), agent.MinGrace)))
	defer cancel()
	run.Stop(ctx)
}

func (s stopper) runPreStop(ctx context.Context, run keeper.Unfinished, pod workload.Pod) error {
	switch hook := pod.PreStop; {
	case hook == nil:
	case hook.HTTP != "":
		return agent.RequestHook(ctx, runner.Running{Pod: pod}, hook)
	case len(hook.Command) > 0:
		return s.runCommand(ctx, run, hook.Command)
	default:
		retry.Sleep(ctx, hook.Sleep)
	}
	return nil
}

func (s stopper) runCommand(ctx context.Context, run keeper.Unfinished, command []string) error {
	const file = processPrefix + "prestop"

	process := readSpec(s.dir, run.Ref).Process
	if process == nil {
		return errors.New("the container's description cannot be read")
	}
	process.Args, process.Terminal = command, false

	data, _ := json.Marshal(process) // it has just been decoded
	if err := os.WriteFile(filepath.Join(s.dir.Run(run.Ref), file), data, 0o600); err != nil {
		return fmt.Errorf("describing the command: %w", err)
	}

	return run.Exec(ctx, file)
}
