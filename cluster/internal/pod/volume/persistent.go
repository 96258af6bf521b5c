package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/mirror"
	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/internal/host/remotefs"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// PersistentConfig is what a node needs to serve persistent volumes.
type PersistentConfig struct {
	Node string
	Dir  string // has a directory for each volume of the built-in drivers
	Pods poddir.Root
	// Own has the volumes whose Node this is, and OfClaim returns the one that any claim is bound to.
	Own     mirror.Source[workload.PersistentVolume]
	OfClaim func(key string) (workload.PersistentVolume, bool)
	// PreparePath checks what is at a HostPath, or makes it.
	PreparePath func(workload.Volume) error
	// Report and Release are those of workload.PersistentVolumes. A missing row is no error.
	Report  func(ctx context.Context, name string, change func(*workload.VolumeStatus)) error
	Release func(ctx context.Context, name string) error
}

// persistent gives pods the volumes with a Path, and is the two built-in drivers.
type persistent struct {
	PersistentConfig
	own       *mirror.Mirror[workload.PersistentVolume]
	claimsDir string

	locks chans.Locks // by handle

	starting sync.Once
	started  chan struct{} // before that the rows may be a backup's, which the node has yet to correct
	cluster  string        // set before started is closed

	mu  sync.Mutex
	due map[string]bool // by name, while a goroutine tends the volume: whether it is to look again
}

func newPersistent(cfg PersistentConfig, claimsDir string) *persistent {
	return &persistent{
		PersistentConfig: cfg,
		own:              mirror.New(cfg.Own),
		claimsDir:        claimsDir,
		started:          make(chan struct{}),
		due:              map[string]bool{},
	}
}

func (s *persistent) start(cluster string) {
	s.starting.Do(func() {
		s.cluster = cluster
		close(s.started)
	})
}

func isBuiltIn(v workload.PersistentVolume) bool { return v.Driver != "" && !v.IsCSI() }

func (s *persistent) local(handle string) local { return local(filepath.Join(s.Dir, handle)) }

// dirOf returns "" for a volume that is not this package's.
func (s *persistent) dirOf(v workload.PersistentVolume) string {
	if isBuiltIn(v) && v.Node == s.Node {
		return cmp.Or(s.findRetained(v), s.local(v.Handle).data())
	}
	return v.Path
}

// withLocal calls f while no other call works on that volume.
func (s *persistent) withLocal(ctx context.Context, handle string, f func(local) error) error {
	return s.locks.With(ctx, handle, func() error { return f(s.local(handle)) })
}

// Step makes, mounts and unmounts the persistent volumes of a pod.
func (v *Volumes) Step() runner.Step {
	prepare := cause.OfStep(cause.MountFailed, v.persistent.prepare)
	return runner.Step{Name: "volumes", Prepare: prepare, Undo: v.persistent.undo}
}

// LastStep refuses a pod that no step has given one of its volumes, since it would run without its data. It also marks
// the volumes whose files the runner must leave as they are.
func (v *Volumes) LastStep() runner.Step {
	return runner.Step{Name: "volumes", Prepare: func(_ context.Context, r *runner.Running) error {
		for _, name := range r.Claims {
			claim := v.cfg.ClaimOf(r.Namespace + "/" + name)

			switch pv, bound := v.persistent.OfClaim(r.Namespace + "/" + name); {
			case claim.Status.HeldSince != 0 && r.Status.Placement > claim.Status.HeldSince:
				// Whoever has placed the pod, it must not write to data that is being copied.
				return fmt.Errorf("the data of claim %s is being moved or restored", name)
			case claim.Status.Node != "" && claim.Status.Node != v.cfg.Node:
				return fmt.Errorf("the claim %s is on node %s", name, claim.Status.Node)
			case !bound:
			case r.Volumes[name] != "":
				if keepsPermissions(pv) {
					r.KeepPermissions = append(r.KeepPermissions, name)
				}
			case pv.NFS != nil:
				return errNeedsNFS(pv.Name)
			case pv.Other != "":
				return fmt.Errorf("volume %s is of the kind %s, which is not supported", pv.Name, pv.Other)
			default:
				return fmt.Errorf("volume %s needs the driver %s, which has not provided it on this node",
					pv.Name, pv.Driver)
			}
		}

		return v.checkPodVolumes(&r.Pod, r.VolumeDirs)
	}}
}

// keepsPermissions is true of the volumes to which Kubernetes applies no fsGroup, since others use their files too.
// For a driver that has registered itself, package csi decides.
func keepsPermissions(v workload.PersistentVolume) bool {
	hasOneNode := v.Modes == 0 || v.Modes&(workload.ReadWriteOnce|workload.ReadWriteOncePod) != 0
	return v.Path != "" && !v.Local || v.NFS != nil || v.IsCSI() && !v.IsExternal() && !hasOneNode
}

func (s *persistent) prepare(ctx context.Context, r *runner.Running) error {
	for _, name := range r.Claims {
		var err error
		v, _ := s.OfClaim(r.Namespace + "/" + name)
		if v.Path != "" {
			path := workload.Volume{HostPath: v.Path, HostPathType: v.PathType}
			err = remotefs.Call(ctx, v.Path, func() error { return s.PreparePath(path) })
		} else if s.dirOf(v) != "" {
			err = s.withLocal(ctx, v.Handle, func(l local) error { return s.open(ctx, l, v, r.Key()) })
		}

		if err != nil {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}
	}

	return nil
}

func (s *persistent) open(ctx context.Context, l local, v workload.PersistentVolume, pod string) error {
	if err := s.create(ctx, l, v); err != nil {
		return err
	}

	if !l.hasUsers(s.Pods) {
		_ = s.grow(ctx, l, v) // the pod runs with the old size, and tend reports why
	}

	if err := l.addUser(pod); err != nil || v.Driver != workload.LoopDriver {
		return err
	}

	return l.mount()
}

// create makes no volume a second time, since the pod would take the new one for its data.
func (s *persistent) create(ctx context.Context, l local, v workload.PersistentVolume) error {
	content := cmp.Or(s.findRetained(v), l.data())
	if v.Driver == workload.LoopDriver {
		content = l.image()
	}

	switch _, err := os.Stat(content); {
	case !errors.Is(err, fs.ErrNotExist):
		return err
	case v.Status.Size > 0:
		return fmt.Errorf("it has lost its data: bring %s back on node %s, or delete the claim", content, s.Node)
	}

	if err := s.makeDir(l.mountPoint()); err != nil {
		return err
	}

	syncParents(string(l))
	if v.Driver != workload.LoopDriver {
		return makeDurably(content)
	}

	if err := l.makeImage(ctx, v.Size); err != nil {
		return err
	}

	return l.noteSize(v.Size)
}

// makeDir makes a directory of a volume, below the closed one of all volumes.
func (s *persistent) makeDir(dir string) error {
	err := access.MakeClosed(s.Dir)
	if err == nil {
		err = os.MkdirAll(dir, 0o755)
	}
	if err != nil {
		return fmt.Errorf("making its directory: %w", err)
	}
	return nil
}

func (s *persistent) grow(ctx context.Context, l local, v workload.PersistentVolume) error {
	if v.Driver != workload.LoopDriver || l.notedSize() >= v.Size {
		return nil
	}
	if err := l.growImage(ctx, v.Size); err != nil {
		return err
	}
	return l.noteSize(v.Size)
}

// undo goes by the disk, since the claim may be gone.
func (s *persistent) undo(ctx context.Context, p workload.Pod) (err error) {
	if len(p.Claims) == 0 {
		return nil
	}

	entries, _ := os.ReadDir(s.Dir) // there may be none
	for _, entry := range entries {
		if !s.local(entry.Name()).isUsedBy(p.Key()) {
			continue
		}

		err = errors.Join(err, s.withLocal(ctx, entry.Name(), func(l local) error {
			if !l.hasUsers(s.Pods, p.Key()) {
				if err := l.unmount(); err != nil {
					return err
				}
			}
			return l.removeUser(p.Key())
		}))
	}

	return err
}

// run tends each volume of this node after each change of its row, until that has worked.
func (s *persistent) run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	return s.own.Follow(ctx, func(name string) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if _, tended := s.due[name]; !tended {
			wg.Go(func() { s.tendWhileDue(ctx, name) })
		}
		s.due[name] = true
	})
}

func (s *persistent) tendWhileDue(ctx context.Context, name string) {
	select {
	case <-s.started:
	case <-ctx.Done():
	}

	wait := retry.Backoff{First: 50 * time.Millisecond, Max: 10 * time.Second}
	for failed := false; ; {
		s.mu.Lock()
		due := (s.due[name] || failed) && ctx.Err() == nil

		s.due[name] = false
		if !due {
			delete(s.due, name)
		}
		s.mu.Unlock()

		if !due {
			return
		}

		row, exists := s.own.Get(name)
		if !exists {
			s.forgetStrays()
		}

		failed = isBuiltIn(row.Value) && s.tend(ctx, row.Value) != nil
		if failed {
			retry.Sleep(ctx, wait.Next())
		}
	}
}

func (s *persistent) tend(ctx context.Context, v workload.PersistentVolume) error {
	size, message := v.Status.Size, ""
	err := s.withLocal(ctx, v.Handle, func(l local) error {
		if v.Status.Phase != workload.VolumeBound {
			s.moveRetained(l, v)
		}

		if v.Status.Phase == workload.VolumeDeleting {
			if err := s.remove(l, v); err != nil {
				return err
			}
			return s.Release(ctx, v.Name)
		}

		if err := s.create(ctx, l, v); err != nil {
			return err
		}

		if err := s.makeDir(string(l)); err != nil { // a retained directory may still be elsewhere
			return err
		}

		err := errors.Join(WriteRecord(string(l), Record{Cluster: s.cluster, Volume: v}), s.grow(ctx, l, v))
		size = v.Size
		if v.Driver == workload.LoopDriver {
			size = max(l.notedSize(), v.Status.Size)
		}

		return err
	})

	if err != nil {
		message = fmt.Sprintf("%.300s", err)
	}
	if size == v.Status.Size && message == v.Status.Message || ctx.Err() != nil {
		return err
	}

	return errors.Join(err, s.Report(ctx, v.Name, func(s *workload.VolumeStatus) { s.Size, s.Message = size, message }))
}

func (s *persistent) remove(l local, v workload.PersistentVolume) error {
	retained := s.findRetained(v)
	if err := l.remove(s.Pods); err != nil || retained == "" {
		return err
	}
	return rmtree.Remove(retained)
}

// forgetStrays returns the directories that belong to no volume of this node. It removes the records of those whose row
// was deleted, so that no restore brings that back.
func (s *persistent) forgetStrays() (dirs []string) {
	entries, _ := os.ReadDir(s.Dir) // there may be none
	known := s.listHandles()
	for _, entry := range entries {
		if known[entry.Name()] || strings.HasPrefix(entry.Name(), TransferPrefix) {
			continue
		}

		_ = s.withLocal(context.Background(), entry.Name(), func(l local) error {
			// A record that stays is tried again at the next start.
			dirs = append(dirs, string(l))
			if r, err := ReadRecord(string(l)); err != nil || r.Cluster != s.cluster || s.listHandles()[entry.Name()] {
				return err
			}
			return l.removeRecord()
		})
	}

	return dirs
}

func (s *persistent) listHandles() map[string]bool {
	handles := map[string]bool{}
	for _, row := range s.own.All() {
		handles[row.Value.Handle] = true
	}
	return handles
}
