package container

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/assign"
	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/copier"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
)

const defaultCgroup cgroup.Path = "/clusterparts"

func enterMain() error {
	keeper.Main()
	copier.Main()
	if err := userns.Enter(); err != nil {
		return fmt.Errorf("an ordinary user needs a user namespace: %w", err)
	}
	return nil
}

type linuxMachine struct {
	cfg        Config
	life       context.Context
	dir        keeper.Dir
	lock       *os.File // dir
	keeper     *keeper.Client
	copiers    *copier.Pool
	cgroup     cgroup.Path
	bounds     bounds
	devices    *assign.Assigner // nil without Config.Devices
	ownsImages bool
	sweeping   sync.WaitGroup

	proven                        atomic.Pointer[string] // the runtime from PATH that has started a container
	keeperOutdated, keeperTooOld  atomic.Bool
	hasRelinked                   atomic.Bool // see relinkKeptPods
	warnedOfReserve               atomic.Bool
	running                       atomic.Int64
	starts, failedStarts, oomKill atomic.Uint64

	mapsUsers atomic.Bool // the machine has proved that it can give pods user namespaces
	reserving sync.Mutex  // held while a pod's IDs are chosen and recorded, so that no other pod gets them

	moveWatch moveWatch

	snapshotSlots chan struct{} // has an element for each snapshot that is being made

	mu   sync.Mutex
	pods map[string]*podUse
}

func openMachine(life context.Context, cfg Config) (machine, *image.Store, error) {
	room := measureMachine(cfg)
	if err := checkReserved(cfg, room); err != nil {
		return nil, nil, err
	}

	lock, err := lockDir(cfg.Dir)
	if err != nil {
		return nil, nil, err
	}

	cfg.UnsafeSysctls = slices.Clone(cfg.UnsafeSysctls)
	m := &linuxMachine{
		cfg:    cfg,
		life:   life,
		dir:    keeper.Dir(lock.Name()),
		lock:   lock,
		cgroup: chooseCgroup(cfg),
		pods:   map[string]*podUse{},

		snapshotSlots: make(chan struct{}, maxSnapshots),
	}

	err = os.MkdirAll(m.dir.Pods(), 0o700)
	if err == nil {
		err = m.checkNotMoved()
	}
	if err == nil {
		err = m.openDevices()
	}

	m.ownsImages = cfg.Images == nil
	if m.ownsImages && err == nil {
		m.cfg.Images, err = image.Open(image.Config{Dir: filepath.Join(lock.Name(), "images"), Logger: cfg.Logger})
	}

	if err != nil {
		storedir.Unlock(lock)
		return nil, nil, err
	}

	if err := m.dir.ClearStaleRuntimeState(); err != nil {
		cfg.Logger.Warn("the files that the OCI runtime wrote before this boot are not removed", "error", err)
	}

	if err := m.cgroup.Vacate(); err != nil {
		cfg.Logger.Warn("the containers' cgroup has processes of its own, so limits cannot be set",
			"cgroup", m.cgroup, "error", err)
	}

	m.bounds = chooseBounds(cfg, room, m.cgroup.Controllers())
	if m.allPodsCgroup().Has("memory", "cgroup.procs") { // pods run on, and Reserved may have changed
		m.limitAllPods()
	}

	m.keeper = keeper.NewClient(m.dir, lock, m.cgroup.Child("keeper"), cfg.Logger)
	m.upgradeKeeper()
	m.copiers = copier.OpenPool(m.allPodsCgroup().Child(keeper.CopiersCgroup))
	m.sweeping.Go(m.keepSweeping)
	return m, m.cfg.Images, nil
}

func chooseCgroup(cfg Config) cgroup.Path {
	if cfg.Cgroup != "" || userns.Current().Nested {
		return cgroup.Path(cfg.Cgroup)
	}
	if unit := cgroup.PodsUnit(); unit != "" {
		return unit
	}
	return defaultCgroup
}

// lockDir opens the directory by a path without links, as runc wants it.
func lockDir(dir string) (*os.File, error) {
	resolved, err := makeDir(dir)
	if err != nil {
		return nil, fmt.Errorf("making %s: %w", dir, err)
	}

	f, err := os.Open(resolved)
	if err != nil {
		return nil, err
	}

	if err := claimDir(f); err != nil {
		f.Close()
		return nil, fmt.Errorf("opening %s: %w", resolved, err)
	}

	return f, nil
}

// makeDir returns the directory's absolute path without links. Missing parents are open to all, as the node's are.
func makeDir(dir string) (string, error) {
	if err := os.MkdirAll(filepath.Dir(filepath.Clean(dir)), 0o755); err != nil {
		return "", err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}

	absolute, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}

	return filepath.EvalSymlinks(absolute)
}

func claimDir(dir *os.File) error {
	if !storedir.IsOurs(dir) {
		return fmt.Errorf("%w: it belongs to another user", os.ErrPermission)
	}
	if storedir.IsOverlay(dir.Name()) {
		return errors.New("it lies on an overlayfs, which cannot hold the writable layer of another")
	}
	if err := storedir.Lock(dir); err != nil {
		return err
	}

	return dir.Chmod(0o700) // whoever reaches the keeper's socket is root
}

func (m *linuxMachine) close() (err error) {
	m.sweeping.Wait()
	m.copiers.Close()
	m.keeper.Close()
	m.allPodsCgroup().RemoveIfEmpty()
	m.cgroup.RemoveIfEmpty()
	if m.ownsImages {
		err = m.cfg.Images.Close()
	}
	storedir.Unlock(m.lock)
	return err
}

func (m *linuxMachine) stats() Stats {
	return Stats{
		Running:      int(m.running.Load()),
		Starts:       m.starts.Load(),
		FailedStarts: m.failedStarts.Load(),
		OOMKills:     m.oomKill.Load(),
		KeeperStarts: m.keeper.Started(),
		Images:       m.cfg.Images.Stats(),

		KeeperOutdated: m.isKeeperOutdated(),
		KeeperTooOld:   m.isKeeperOutdated() && m.keeperTooOld.Load(),
	}
}

// findPrograms returns the runtimes to try for a class, in their order. It looks each time, so that one can be
// installed meanwhile.
func (m *linuxMachine) findPrograms(class string) (paths []string, err error) {
	name, whose := m.cfg.Program, "this node"
	if program, known := m.cfg.RuntimeClasses[class]; known {
		name, whose = program, "the runtime class "+class
	}

	if name != "" {
		path, err := findProgram(name)
		if err != nil {
			return nil, fmt.Errorf("the OCI runtime of %s is missing: %w", whose, err)
		}
		return []string{path}, nil
	}

	names := []string{"crun", "runc"}
	if hybrid, _ := os.ReadFile("/sys/fs/cgroup/unified/cgroup.controllers"); len(bytes.TrimSpace(hybrid)) > 0 {
		slices.Reverse(names) // crun would refuse, and say so in the container's log
	}

	for _, name := range names {
		if path, err := findProgram(name); err == nil {
			if proven := m.proven.Load(); proven != nil && *proven == path {
				return []string{path}, nil
			}
			paths = append(paths, path)
		}
	}

	if len(paths) == 0 {
		return nil, errors.New("this machine has no OCI runtime in PATH: install the package crun or runc")
	}

	return paths, nil
}

func findProgram(name string) (string, error) {
	path, err := exec.LookPath(name)
	if err != nil {
		return "", err
	}
	return filepath.Abs(path)
}

// runtimeFlags tell the two known runtimes to do without cgroups, which each would otherwise decide by signs of its
// own.
func (m *linuxMachine) runtimeFlags(program string) []string {
	switch name := filepath.Base(program); {
	case m.cgroup != "":
	case name == "crun":
		return []string{"--cgroup-manager=disabled"}
	case name == "runc":
		return []string{"--rootless=true"}
	}
	return nil
}
