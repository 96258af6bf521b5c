package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// debugRecordFile, in the directory of a debug container, exists from before the container may start. It is empty
// until it has the container's exit. The status alone would not do, since a node may end before that is stored.
const debugRecordFile = "pod.debug.json"

// runDebug runs one of Pod.Debug as a group of its own, unless it has had its run. It is killed when the pod's run ends
// or detaches.
func (s *runSupervisor) runDebug(spec workload.Container) {
	last, hasBegun := s.recallDebug(spec.Name)
	if last.Exit != nil {
		s.reportDebug(last)
		return
	}

	for wait := (retry.Backoff{First: headStart, Max: time.Minute}); s.current.ContainerRunner() == nil; {
		if !hasBegun && time.Since(s.current.Since()).Abs() > imageHeadStart {
			s.reportDebug(workload.ContainerStatus{
				Name:    spec.Name,
				Reason:  "CreateContainerError",
				Message: "the pod's runner runs no further containers",
				Cause:   cause.CannotStart,
			})
		}
		if !retry.Sleep(s.ctx, wait.Next()) {
			return
		}
	}

	g := &group{
		reconciler: s.reconciler,
		r:          *s.current.Running(),
		outer:      s.current,
		run:        s.current.ContainerRunner(),
		isDebug:    true,
		grace:      context.Background(),
	}

	ctx, kill := context.WithCancel(s.ctx)
	defer kill()

	g.r.Restart, g.r.Kill, g.cause = workload.Never, ctx.Done(), func() error { return context.Canceled }
	c := newContainer(g, spec, false, containerRecord{Live: hasBegun})
	g.containers = []*container{c}

	killed := workload.Exit{Code: codeOfKill, Cause: cause.Failed, Message: "it was killed at the end of the pod's run"}
	if hasBegun { // a runner that does not find it would start it again, so the call is only to kill what is left
		c.running, c.status.ImageID, killed.Started = last.Running, last.ImageID, last.Started
		c.status.Started = last.Started
		killed.Reason, killed.Message = reasonUnknown, "it was ended by a restart of the node's program"
		c.stop(context.Canceled)
		kill()
	}

	s.mu.Lock()
	if s.debug == nil {
		s.debug = map[string]*group{}
	}
	s.debug[spec.Name] = g
	s.mu.Unlock()

	c.begin()
	await(ctx, c.ended)
	c.stopAndWait(context.Canceled)

	killed.Time = now()
	exit := cmp.Or(c.record.Exit, &killed)
	s.recordDebugExit(spec.Name, exit)
	g.update(func() { c.record.Exit = exit })

	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.debug, spec.Name)
}

// runDebugOnce is runOnce for a debug container, which does not start unless its record is on disk.
func (c *container) runDebugOnce() (*workload.Exit, error) {
	file := c.group.reconciler.debugRecord(c.Name)
	if err := createSynced(file); err != nil && c.ctx.Err() == nil {
		return nil, fmt.Errorf("recording the start of the debug container: %w", err)
	}

	exit, refusal := c.runOnce()
	if refusal != nil && c.ctx.Err() == nil {
		_ = os.Remove(file) // it has not run; with the file it only gets no try from the next node process
	}

	return exit, refusal
}

func createSynced(file string) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}

	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}

	return errors.Join(f.Sync(), f.Close(), atomicfile.SyncDir(filepath.Dir(file)))
}

func (rc *reconciler) debugRecord(container string) string {
	return filepath.Join(rc.agent.cfg.Logs.Dir(rc.key, container), debugRecordFile)
}

// recallDebug returns what is known of a debug container, and whether the container may have run.
func (rc *reconciler) recallDebug(name string) (last workload.ContainerStatus, hasBegun bool) {
	last.Name = name
	all := rc.currentStatus().Debug
	if i := slices.IndexFunc(all, func(c workload.ContainerStatus) bool { return c.Name == name }); i >= 0 {
		last = all[i]
	}

	data, err := os.ReadFile(rc.debugRecord(name))
	if exit := new(workload.Exit); last.Exit == nil && json.Unmarshal(data, exit) == nil {
		last = workload.ContainerStatus{Name: name, ImageID: last.ImageID, Exit: exit}
	}

	return last, last.Running || !errors.Is(err, fs.ErrNotExist)
}

func (rc *reconciler) recordDebugExit(name string, exit *workload.Exit) {
	data, _ := json.Marshal(exit)                    // plain fields
	_ = atomicfile.Write(rc.debugRecord(name), data) // without it only the exit code may be lost
}

func (rc *reconciler) reportDebug(status workload.ContainerStatus) {
	status.Ready = false
	rc.changeStatus(func(s *workload.PodStatus) {
		s.Debug = slices.Clone(s.Debug) // reports share it
		i := slices.IndexFunc(s.Debug, func(c workload.ContainerStatus) bool { return c.Name == status.Name })
		if i >= 0 {
			s.Debug[i] = status
		} else {
			s.Debug = append(s.Debug, status)
		}
	})
}
