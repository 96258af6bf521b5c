package runnertest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

// Containers is a runner of pretended containers, for the tests of a program that hands out containers. Containers
// needs neither root nor a container runtime, starts no process, and works in a testing/synctest bubble:
//
//	containers := &runnertest.Containers{Programs: map[string]runnertest.Program{"python": fakePython}}
//	nodes, err := cluster.Local(ctx, cluster.LocalConfig{Node: cluster.Config{Run: containers.Run}})
//
// A container is a directory of its own, and its programs are Go functions. A container without a Command does nothing
// until it is stopped. Exec, probes, pausing and each call of package session work, and containers outlive a restart of
// their node. Give the same Containers to all nodes, so that they share the snapshots.
//
// Containers takes every pod, enforces no guard and no limit, and mounts no volume. Files have no owners.
// Pod.Idle and Pod.KeepFiles work.
//
// The zero value is ready. Set the fields before the first call of Run, which is safe for concurrent use.
type Containers struct {
	// Programs are what a pod or a command can run, by its first word. They add to or replace these: cat, echo, env,
	// false, pwd, sleep and true. There is no shell.
	Programs map[string]Program
	// Images has the files of each image, by the name that pods use. Any other name cannot be pulled, unless it names a
	// snapshot. Default: each name is that of an empty image.
	Images map[string]fs.FS

	mu        sync.Mutex
	latest    map[string]*container // by Running.StateDir
	snapshots map[string]*snapshot  // by the image's name
}

// Run is the runner, for cluster.Config.Run or cluster.Addon.RunImage.
func (cs *Containers) Run(ctx context.Context, r runner.Running) error {
	if r.Agent == nil {
		return errors.New("runnertest: Containers.Run needs a Running that a node has made")
	}
	return runner.RunContainers(ctx, r, cs.runContainer)
}

// Close kills the containers that have outlived their nodes, and waits for their programs. Call Close after the nodes
// are closed. A cluster.LocalCluster kills its containers itself. The error is always nil.
func (cs *Containers) Close() error {
	cs.mu.Lock()
	left := cs.latest
	cs.latest = nil
	cs.mu.Unlock()

	for _, c := range left {
		c.release()
	}

	return nil
}

func (cs *Containers) runContainer(ctx context.Context, r runner.Running) error {
	if podrun.WantsOnlyFiles(r) {
		return cs.serveKeptFiles(r)
	}

	c := cs.findResumed(r)
	if c != nil {
		return c.supervise(ctx, r)
	}
	if ctx.Err() != nil {
		return nil //nolint:nilerr // nothing runs, and nothing is to start
	}

	c, err := cs.startContainer(ctx, r)
	if err != nil {
		return err
	}

	if last := cs.remember(r.StateDir, c); last != nil { // it still runs if the node has lost the pod's directory
		last.release()
	}

	return c.supervise(ctx, r)
}

// serveKeptFiles offers the files of a container that has ended.
func (cs *Containers) serveKeptFiles(r runner.Running) error {
	root, err := os.OpenRoot(filepath.Join(r.StateDir, rootDir))
	if err != nil {
		return fmt.Errorf("runnertest: opening the container's root: %w", err)
	}

	c := &container{all: cs, pod: r.Pod, root: root}
	c.life, c.killAll = context.WithCancelCause(context.Background())
	defer c.release()

	podrun.ServeFiles(c.life, r, c.sessionBackend())
	return nil
}

// findResumed returns the container that an earlier node has left for this run, or nil.
func (cs *Containers) findResumed(r runner.Running) *container {
	cs.mu.Lock()
	defer cs.mu.Unlock()

	c := cs.latest[r.StateDir]
	if c == nil || !r.Resumed || c.pod.Status.Placement != r.Status.Placement {
		return nil
	}

	isSameRun := c.pod.Status.Restarts == r.Status.Restarts
	if c.main.hasEnded() && (c.wasStopped.Load() || !isSameRun) {
		return nil
	}

	return c
}

func (cs *Containers) remember(stateDir string, c *container) (last *container) {
	cs.mu.Lock()
	defer cs.mu.Unlock()

	if cs.latest == nil {
		cs.latest = map[string]*container{}
	}

	last = cs.latest[stateDir]
	cs.latest[stateDir] = c
	return last
}
