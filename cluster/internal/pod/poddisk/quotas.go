package poddisk

import (
	"cmp"
	"errors"
	"io/fs"
	"math"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/host/quota"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

// A file has one project, so a quota bounds each layer and each volume by itself. Their sum is left to HoldLimits.

// distrustFile in a pod's directory says that one of its containers could have moved files out of their project.
const distrustFile = "pod.unconfined"

// project is the quota of a layer, of a volume, or of the directory in which a process works.
type project struct {
	quota.Project
	limit   int64   // in bytes; 0: none but that of Bound
	applied *Amount // what the kernel has; nil before the first applyLimit
}

// setQuotas gives a pod that is not isolated a quota only where it has a limit, since the pod could no longer rename a
// file from one of its directories to another.
func (a *Account) setQuotas(r *runner.Running, isIsolated bool) {
	for i := range a.volumes {
		v := &a.volumes[i]
		limit := lowest(v.limit, a.limit)
		if v.isEmpty {
			v.project = a.openProject([]string{v.dir}, limit, !r.Resumed && (isIsolated || limit > 0))
		}
	}

	if !isIsolated && limitOfPod(&r.Pod) > 0 {
		limit := a.limitOf(a.main)
		a.work = a.openProject([]string{r.Dir}, limit, !r.Resumed && limit > 0)
	}

	if r.Resumed && len(a.volumes) > 0 {
		_, err := os.Lstat(filepath.Join(a.all.cfg.Dirs.Of(a.key), distrustFile))
		a.leftProject = !errors.Is(err, fs.ErrNotExist)
	}
}

func (a *Account) limitLayer(container string, l runner.Layer) *project {
	if len(l.Writable) == 0 || l.MeasureWritable != nil {
		return nil
	}
	return a.openProject(l.Writable, raise(a.limitOf(container), l.Allowance), true)
}

// raise takes 0 for no limit.
func raise(limit, allowance int64) int64 {
	if limit <= 0 {
		return 0
	}
	return limit + min(max(allowance, 0), math.MaxInt64-limit)
}

func (a *Account) limitOf(container string) int64 {
	for _, c := range a.containers {
		if c.name == container {
			return lowest(c.limit, a.limit)
		}
	}
	return a.limit
}

// lowest takes 0 for no limit.
func lowest(a, b int64) int64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }

// openProject returns nil if the directories have no quota, and get none. They are then counted by reading them.
func (a *Account) openProject(dirs []string, limit int64, mayAssign bool) *project {
	if !quota.IsEnforced(dirs[0]) {
		return nil
	}

	found, exists := quota.Find(dirs[0])
	if !exists && !mayAssign {
		return nil
	}

	var err error
	if !exists {
		found, err = quota.Assign(dirs...)
	}

	p := &project{Project: found, limit: limit}
	if err == nil {
		err = a.all.applyLimit(p)
	}

	if err == nil {
		return p
	}
	if !errors.Is(err, errors.ErrUnsupported) {
		a.all.cfg.Logger.Warn("a directory of a pod has no quota", "pod", a.key, "error", err)
	}

	return nil
}

func (all *Accounts) applyLimit(p *project) error {
	all.mu.Lock()
	spare := all.spare[p.Device]
	all.mu.Unlock()

	used, err := p.Used()
	if err != nil {
		return err
	}

	most := Amount{Bytes: p.limit}
	if spare.Bytes > 0 {
		most.Bytes = lowest(p.limit, used.Bytes+spare.Bytes)
	}
	if spare.Inodes > 0 {
		most.Inodes = used.Inodes + spare.Inodes
	}

	if p.applied != nil && *p.applied == most { // setting it would write to the disk
		return nil
	}
	if err := p.Limit(most); err != nil {
		return err
	}

	p.applied = &most
	return nil
}

// Bound lets no quota on a device grow by more than spare from now on, also if its pod has no limit. So no pod can fill
// the disk between two looks of the node. A field that is 0 bounds nothing. Calls must not overlap.
func (all *Accounts) Bound(device uint64, spare Amount) {
	all.mu.Lock()
	all.spare[device] = spare
	all.mu.Unlock()

	for _, a := range all.list() {
		for _, p := range a.listProjects() {
			if p.Device == device {
				_ = all.applyLimit(p) // its run may have ended
			}
		}
	}
}

func (a *Account) listProjects() (projects []*project) {
	note := func(p *project) {
		if p != nil {
			projects = append(projects, p)
		}
	}

	note(a.work)
	for _, v := range a.volumes {
		note(v.project)
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	for _, l := range a.layers {
		note(l.project)
	}

	return projects
}

// distrustQuotas makes the counts read the pod's volumes from now on, also those of the node's next program.
func (a *Account) distrustQuotas() {
	a.mu.Lock()
	a.leftProject = true
	a.mu.Unlock()

	for _, v := range a.volumes {
		if v.project == nil {
			continue
		}

		if err := os.WriteFile(filepath.Join(a.all.cfg.Dirs.Of(a.key), distrustFile), nil, 0o600); err != nil {
			a.all.cfg.Logger.Warn("it is not recorded that a pod can leave its quota", "pod", a.key, "error", err)
		}
		return
	}
}
