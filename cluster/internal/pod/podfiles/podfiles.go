// Package podfiles gives a pod its volumes other than claims, and its variables from ConfigMaps, Secrets and its own
// fields. It keeps the files up to date while the pod is on the node.
package podfiles

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// Config is what the package needs of its node.
type Config struct {
	Dirs poddir.Root
	// Read returns the values of a ConfigMap or a Secret as the node knows them, without asking others. See
	// [ErrMissing].
	Read    func(context.Context, Ref) (map[string][]byte, error)
	Machine func() Machine
	// Isolates reports whether a pod's runner mounts its volumes, so that only the node has to reach them on the
	// machine.
	Isolates func(*workload.Pod) bool
	// HasSupplier means that any pod may have files, from [Supply].
	HasSupplier bool
	Logger      *slog.Logger
}

// Machine is what a pod can learn of its node.
type Machine struct {
	Addrs     []netip.Addr
	Resources map[string]int64
}

// Files is safe for concurrent use, except that the calls for one pod must not overlap with its Release.
type Files struct {
	cfg  Config
	wake chan struct{}

	naming sync.Mutex // held across I/O, so that containers that start together make one private directory

	mu       sync.Mutex
	followed map[string]*followedPod // those with a volume of Files
}

type followedPod struct {
	pod   *workload.Pod // under Files.mu, like stale
	stale bool

	writing  sync.Mutex // held across I/O
	dirs     map[string]string
	supplied map[string]suppliedVolume
}

// New does no I/O.
func New(cfg Config) *Files {
	return &Files{cfg: cfg, wake: make(chan struct{}, 1), followed: map[string]*followedPod{}}
}

// Prepare sets the VolumeDirs, Sourced and PullConfigs of r. A *WaitError may go away by itself. A Resumed pod makes do
// with what it had, since it may be running.
func (f *Files) Prepare(ctx context.Context, r *runner.Running) (err error) {
	p := new(r.Pod)
	if len(p.Volumes) > 0 {
		r.VolumeDirs = map[string]string{}
	}

	hasFiles := false
	for _, v := range p.Volumes {
		dir, err := f.makeVolume(p, v)
		if dir != "" && v.HostPath != "" {
			err = f.prepareHostPathOf(ctx, r, v)
		}
		if err != nil {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}
		hasFiles = hasFiles || len(v.Files) > 0
		if dir != "" {
			r.VolumeDirs[v.Name] = dir
		}
	}

	if hasFiles {
		if err := f.writeVolumes(ctx, f.follow(p, r.VolumeDirs), r.Resumed); err != nil {
			return err
		}
	}

	r.PullConfigs = f.PullConfigs(ctx, p)
	if len(p.Init) > 0 && f.cfg.Isolates(p) { // each container gets its own, and an init container may make the source
		return nil
	}

	return f.SetVariables(ctx, r)
}

// DiskVolumeDirs returns the part of Running.VolumeDirs that is the pod's own, and on disk: its emptyDirs.
func (f *Files) DiskVolumeDirs(p *workload.Pod) map[string]string {
	dirs := map[string]string{}
	for _, v := range p.Volumes {
		if v.HostPath != "" || v.Memory || len(v.Files) > 0 {
			continue
		}
		if dir, err := f.makeVolume(p, v); err == nil && dir != "" { // one that cannot be made has no files
			dirs[v.Name] = dir
		}
	}

	return dirs
}

// SetVariables sets r.Sourced for its main container, as Prepare does.
func (f *Files) SetVariables(ctx context.Context, r *runner.Running) (err error) {
	r.Sourced = nil
	if len(r.EnvFrom) == 0 {
		return nil
	}

	dir, err := f.privateDir(&r.Pod, true)
	if err != nil {
		return fmt.Errorf("making a directory for its variables: %w", err)
	}

	last := filepath.Join(dir, r.MainName()+".env")
	r.Sourced, err = f.readVariables(ctx, r)
	if err == nil {
		values := map[string][]byte{} // they need not be UTF-8
		for name, value := range r.Sourced {
			values[name] = []byte(value)
		}
		data, _ := json.Marshal(values)
		if err := atomicfile.Write(last, data); err != nil {
			return fmt.Errorf("saving its variables: %w", err)
		}

		return nil
	}

	var values map[string][]byte
	if data, _ := os.ReadFile(last); !r.Resumed || json.Unmarshal(data, &values) != nil {
		return err
	}

	r.Sourced = map[string]string{}
	for name, value := range values {
		r.Sourced[name] = string(value)
	}

	return nil
}

// makeVolume returns "" for a volume that is not this package's.
func (f *Files) makeVolume(p *workload.Pod, v workload.Volume) (string, error) {
	switch {
	case v.Claim != "" || v.Other != "" || v.Image != "" || v.NFS != nil || v.Ephemeral != nil:
		return "", nil
	case v.HostPath != "":
		return v.HostPath, nil
	}

	dir, err := f.privateDir(p, slices.ContainsFunc(v.Files, func(s workload.FileSource) bool {
		return s.Secret != ""
	}))

	dir = filepath.Join(dir, v.Name)
	if err == nil && len(v.Files) == 0 {
		err = makeDir(dir, 0o777) // its containers may have different users
	}

	return dir, err
}

func (f *Files) follow(p *workload.Pod, dirs map[string]string) *followedPod {
	f.mu.Lock()
	followed := f.followed[p.Key()]
	if followed == nil {
		followed = &followedPod{}
		f.followed[p.Key()] = followed
	}

	followed.pod = p
	f.mu.Unlock()
	followed.writing.Lock()
	defer followed.writing.Unlock()

	followed.dirs = dirs
	return followed
}

// writeVolumes with keepOld leaves a volume as it is if a source is missing.
func (f *Files) writeVolumes(ctx context.Context, followed *followedPod, keepOld bool) (failed error) {
	followed.writing.Lock()
	defer followed.writing.Unlock()

	f.mu.Lock()
	p := followed.pod
	followed.stale = false
	f.mu.Unlock()

	for _, v := range p.Volumes {
		dir := followed.dirs[v.Name]
		supplied, isSupplied := followed.supplied[v.Name]
		if isSupplied && dir != "" {
			dir = supplied.dir
		} else if len(v.Files) == 0 || dir == "" {
			continue
		}

		files, err := f.readFiles(ctx, p, v)
		if err == nil {
			maps.Copy(files, supplied.files)
			if err = writeFiles(dir, files, p.Security.FSGroup); err != nil {
				err = fmt.Errorf("volume %s: %w", v.Name, err)
			}
		} else if _, missing := os.Lstat(filepath.Join(dir, dataLink)); keepOld && missing == nil {
			continue
		}

		if failed == nil {
			failed = err
		}
	}

	return failed
}

// Changed is called when a ConfigMap or a Secret has changed, and with the zero value when any may have.
func (f *Files) Changed(ref Ref) {
	f.mu.Lock()
	defer f.mu.Unlock()

	for _, followed := range f.followed {
		for _, v := range followed.pod.Volumes {
			uses := func(s workload.FileSource) bool { return refOf(followed.pod, s.ConfigMap, s.Secret) == ref }
			if ref == (Ref{}) || slices.ContainsFunc(v.Files, uses) {
				followed.stale = true
				chans.Signal(f.wake)
			}
		}
	}
}

// Relabel is called with a pod's row when that has changed.
func (f *Files) Relabel(row *workload.Pod) {
	f.mu.Lock()
	defer f.mu.Unlock()

	followed := f.followed[row.Key()]
	if followed == nil || followed.pod.Status.Placement != row.Status.Placement {
		return
	}

	isResized := row.Status.Resize != nil && !reflect.DeepEqual(followed.pod.Size(), row.Size())
	if !isResized && maps.Equal(followed.pod.Labels, row.Labels) &&
		maps.Equal(followed.pod.Annotations, row.Annotations) {
		return
	}

	p := *followed.pod
	p.Labels, p.Annotations = row.Labels, row.Annotations
	if isResized {
		p = p.WithSize(row.Size())
	}

	followed.pod, followed.stale = &p, true
	chans.Signal(f.wake)
}

// Run rewrites the files that are stale, until ctx ends.
func (f *Files) Run(ctx context.Context) error {
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-f.wake:
		case <-again:
		}

		again = nil
		f.mu.Lock()
		stale := maps.Clone(f.followed)
		maps.DeleteFunc(stale, func(_ string, followed *followedPod) bool { return !followed.stale })
		f.mu.Unlock()

		for key, followed := range stale {
			err := f.writeVolumes(ctx, followed, true)
			if _, waits := errors.AsType[*WaitError](err); err != nil && !waits {
				f.cfg.Logger.Warn("the files of a pod are not updated", "pod", key, "error", err)
				f.mu.Lock()
				followed.stale, again = true, time.After(10*time.Second)
				f.mu.Unlock()
			}
		}
	}
}

// Release stops updating a pod's files, and removes those in memory. The others go with the pod's directory.
func (f *Files) Release(p *workload.Pod) {
	f.mu.Lock()
	followed := f.followed[p.Key()]
	delete(f.followed, p.Key())
	f.mu.Unlock()

	if followed != nil {
		followed.writing.Lock()
		followed.dirs = nil
		followed.writing.Unlock()
	}

	if len(p.Volumes)+len(p.EnvFrom)+len(p.Init)+len(p.Containers) == 0 && !f.cfg.HasSupplier {
		return
	}

	if err := f.removeSecretDir(p); err != nil {
		f.cfg.Logger.Warn("the Secrets of a pod are not removed", "pod", p.Key(), "error", err)
	}
}
