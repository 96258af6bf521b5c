package uninstall

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/cluster/runner/process"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/validation"
)

var (
	// ErrRunning means that a process has the node open. Force does not override ErrRunning.
	ErrRunning = errors.New("uninstall: the node is running")
	// ErrNotNodeDir means that the directory has files, and none shows that the directory is a node's. Force does not
	// override ErrNotNodeDir.
	ErrNotNodeDir = errors.New("uninstall: this is not a node's directory")
)

// Config says which node to remove. Only Node.Dir is required.
type Config struct {
	// Node is the node's configuration, of which Run uses Dir, PodNetwork.NetNS and Name. Without Name, Run does not
	// find the pods of cluster.Processes, and does not know the server's scheduled backups from other files. The store
	// and the tables of nftables must be in their default places.
	Node cluster.Config
	// LogDir is the node's container.Config.LogDir. With it and Node.Name, Run finds the logs of containers even if
	// Node.Dir is gone, and removes the directories pods and containers there if a node has made them and they are
	// empty. Default: Run removes only the logs that Node.Dir leads to.
	LogDir string
	// Force removes the node although Run would fail with a [LossError]. Default: Run refuses.
	Force bool
	// DryRun makes Run stop after its checks, and change nothing.
	DryRun bool

	// Steps undo what the node's addons have left outside the directory, as container.KillAll does. Run calls the steps
	// in order, after its checks and before its own work, and stops at the first error. Default: none.
	Steps []Step
	// Entries are the names of the files and directories that the program has made in Node.Dir, which Run deletes too.
	// Default: Run deletes only the entries of this library's node and addons.
	Entries []string
	// DataEntries are like Entries, but an entry that has a file needs Force. Default: none.
	DataEntries []string
	// Marks are paths within Node.Dir, each of which shows that the directory is a node's, as the node's credentials
	// and store do. Marks are for a node that has never joined, or has left. Choose paths that no other directory has.
	// Default: none.
	Marks []string
}

// Step is one of Config.Steps. A Step must succeed if it finds nothing to do.
type Step func(ctx context.Context) error

// Report says what is left to do after [Run].
type Report struct {
	// Role is the role that the node had credentials for, so that its cluster may still count on the node. Role is ""
	// for a node that has left, and if the directory was gone.
	Role state.Role
	// WasClone is true for a worker that was refused with cluster.ErrCloned. Do not forget such a node: its name is the
	// name of the original.
	WasClone bool
	// Kept lists what Run has left alone, since it is not the node's.
	Kept []Leftover
}

// Leftover is something that stays on the machine.
type Leftover struct {
	Name   string // a path, or "the pod network"
	Reason string
}

func (c *Config) validate() error {
	errs := validation.FieldErrors{Object: "uninstall.Config"}
	if c.Node.Dir == "" {
		errs.Add("Node.Dir", "is required")
	}

	checkPaths := func(field string, paths []string, mayBeDeep bool) {
		for i, path := range paths {
			isDeep := filepath.Base(path) != path
			if !filepath.IsLocal(path) || filepath.Clean(path) == "." || isDeep && !mayBeDeep {
				errs.Addf(fmt.Sprintf("%s[%d]", field, i), "is %.80q; must be a name within Node.Dir", path)
			}
		}
	}

	checkPaths("Entries", c.Entries, false)
	checkPaths("DataEntries", c.DataEntries, false)
	checkPaths("Marks", c.Marks, true)

	for i, step := range c.Steps {
		if step == nil {
			errs.Add(fmt.Sprintf("Steps[%d]", i), "is nil")
		}
	}

	return errs.Err()
}

// Run removes the node from the machine. On a machine without the node, Run succeeds. After an error or an
// interruption, Run can be called again. The caller needs the privileges that the node had.
//
// After these errors Run has changed nothing: *clusterparts.FieldError, [ErrRunning], [ErrNotNodeDir], *[LossError].
func Run(ctx context.Context, cfg Config) (Report, error) {
	return lookAndThen(ctx, cfg, (*removal).remove)
}

// lookAndThen does the work if all checks pass, and keeps the node from opening meanwhile.
func lookAndThen(ctx context.Context, cfg Config, work func(*removal, context.Context) error) (Report, error) {
	if err := cfg.validate(); err != nil {
		return Report{}, err
	}

	dir, err := openDirectory(cfg)
	if err != nil {
		return Report{}, err
	}
	defer dir.unlock()

	r := &removal{cfg: cfg, dir: dir}
	if err := r.look(); err != nil || cfg.DryRun {
		return r.report, err
	}

	if err := work(r, ctx); err != nil {
		return r.report, fmt.Errorf("uninstall: %w", err)
	}

	return r.report, nil
}

type removal struct {
	cfg         Config
	dir         *directory
	ownsNetwork bool
	report      Report
}

func (r *removal) look() (err error) {
	if err := r.lookAtNetwork(); err != nil {
		return err
	}

	r.report.Role, err = cluster.DirRole(r.dir.path)
	if err != nil {
		return err
	}

	r.report.WasClone = credentials.IsCloned(filepath.Join(r.dir.path, workerDir))

	if r.cfg.Force {
		return nil
	}
	return r.dir.checkNothingIsLost(r.report.Role, r.cfg)
}

// lookAtNetwork also finds a running node whose directory is gone.
func (r *removal) lookAtNetwork() error {
	network, err := podnet.Inspect(r.cfg.Node.PodNetwork.NetNS, r.dir.given, r.dir.path)
	if err != nil {
		return fmt.Errorf("uninstall: %w", err)
	}
	if !network.Exists {
		return nil
	}

	r.ownsNetwork = network.IsOwn
	if !network.IsOwn && !network.IsForeign { // an earlier version has made the network
		isAbandoned := !network.InUse && !network.HasPods
		r.ownsNetwork = isAbandoned || !network.InUse && r.dir.has(resolverFile)
	}

	switch {
	case !r.ownsNetwork:
		r.report.Kept = append(r.report.Kept, Leftover{"the pod network", "a node with another directory has it"})
	case network.InUse:
		return ErrRunning
	}

	return nil
}

func (r *removal) callSteps(ctx context.Context) error {
	for _, step := range r.cfg.Steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// remove ends the pods first, so that none runs without its network policies, or writes to a volume that goes.
func (r *removal) remove(ctx context.Context) error {
	if err := r.callSteps(ctx); err != nil {
		return err
	}

	r.dir.noteBeginning()
	if err := r.dir.unmountOwn(); err != nil {
		return err
	}

	if err := r.removePods(); err != nil {
		return err
	}

	if r.ownsNetwork {
		if err := podnet.Uninstall(r.cfg.Node.PodNetwork.NetNS); err != nil {
			return err
		}
	}

	kept, err := r.dir.remove()
	r.report.Kept = append(r.report.Kept, kept...)
	return err
}

func (r *removal) removePods() error {
	pods := filepath.Join(r.dir.given, podsDir)
	if err := podfiles.RemoveSecrets(poddir.Root(pods)); err != nil {
		return fmt.Errorf("removing the Secrets of the pods: %w", err)
	}

	if err := unpublishLogs(pods); err != nil {
		return err
	}

	// Without their records, all processes of pods are orphans.
	if err := r.dir.removeEntry(podsDir); err != nil {
		return err
	}

	process.KillOrphans(r.cfg.Node.Name, pods)
	return r.sweepLogs(pods)
}
