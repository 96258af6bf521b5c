package keeper

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// cgroupName is that of the keepers of all directories whose containers have one parent.
const cgroupName = "keeper"

// PodsCgroup is the name of the cgroup beside the keepers'. It has a cgroup for each pod, named as Ref.Pod, with those
// of the pod's runs. The runs that an earlier release has started have their cgroups beside PodsCgroup.
const PodsCgroup = "pods"

// CopiersCgroup is the name of the cgroup within PodsCgroup for the copiers that are in no pod's. They end with their
// node.
const CopiersCgroup = "copiers"

// ownCgroupName matches Ref.Pod and Ref.ID.
var ownCgroupName = regexp.MustCompile(`^[0-9a-f]{16}(-[a-z0-9]+)?$`)

// KillAll ends the directory's keeper and containers, and removes their cgroups. It needs no keeper, and the directory
// may be gone. parents are where the cgroups may be that no plan names; other directories may have theirs there too.
func (d Dir) KillAll(ctx context.Context, parents []cgroup.Path) error {
	if err := repeatUntilDone(ctx, func() error { return killProcesses(d.findKeepers()) }); err != nil {
		return fmt.Errorf("ending the container supervisor: %w", err)
	}

	plans := d.readPlans()
	for ref, plan := range plans {
		if plan.Cgroup != "" {
			parent := strings.TrimSuffix(path.Dir(string(plan.Cgroup)), "/"+PodsCgroup+"/"+ref.Pod)
			parents = append(parents, cgroup.Path(parent))
		}
	}
	slices.Sort(parents)
	parents = slices.Compact(parents)

	if err := d.killRuns(ctx, plans, parents); err != nil {
		return fmt.Errorf("ending the containers: %w", err)
	}

	for _, parent := range parents {
		parent.Child(cgroupName).RemoveIfEmpty()
		if !slices.Contains(parent.Children(), cgroupName) {
			removeEmptyCgroups(parent)
			removeEmptyCgroups(parent.Child(PodsCgroup))
		}

		parent.Child(PodsCgroup).Child(CopiersCgroup).RemoveIfEmpty()
		parent.Child(PodsCgroup).RemoveIfEmpty()
		parent.RemoveIfEmpty()
	}

	return nil
}

func repeatUntilDone(ctx context.Context, step func() error) error {
	for wait := (retry.Backoff{First: time.Millisecond, Max: 100 * time.Millisecond}); ; {
		err := step()
		if err == nil || errors.Is(err, os.ErrPermission) || !retry.Sleep(ctx, wait.Next()) {
			return err
		}
	}
}

// killProcesses returns when the processes have left their cgroups, or fails.
func killProcesses(pids []int) error {
	for _, pid := range pids {
		if err := unix.Kill(pid, unix.SIGKILL); errors.Is(err, os.ErrPermission) {
			return fmt.Errorf("killing process %d: %w", pid, err)
		}

		awaitExit(pid)
		if stat := procfs.ReadStat(pid); stat.Start != "" && !stat.HasEnded() {
			return stuckError(pid)
		}
	}

	return nil
}

func (d Dir) findKeepers() (pids []int) {
	ownNamespace, _ := os.Readlink("/proc/self/ns/pid")
	for _, pid := range procfs.PIDs() {
		line, _ := os.ReadFile(procfs.Path(pid, "cmdline")) // it may have ended
		if string(line) != processName+"\x00"+string(d)+"\x00" {
			continue
		}

		// A node in a container may have the same path.
		if namespace, _ := os.Readlink(procfs.Path(pid, "ns/pid")); namespace == ownNamespace {
			pids = append(pids, pid)
		}
	}

	return pids
}

func (d Dir) readPlans() map[Ref]Plan {
	plans := map[Ref]Plan{}
	pods, _ := os.ReadDir(d.Pods()) // the directory may be gone
	for _, pod := range pods {
		refs, _ := d.listRuns(pod.Name()) // what is no directory has no runs
		for _, ref := range refs {
			if plan, found := ReadPlan(d.Run(ref)); found {
				plans[ref] = plan
			}
		}
	}

	return plans
}

// killRuns finds the runs that have no plan by their writable layers. Only their cgroups show that these runs are not
// those of a node in a container, which may have the same path.
func (d Dir) killRuns(ctx context.Context, plans map[Ref]Plan, parents []cgroup.Path) error {
	var cgroups []cgroup.Path
	for ref, plan := range plans {
		if path.Base(string(plan.Cgroup)) == ref.ID() {
			cgroups = append(cgroups, plan.Cgroup)
		}
	}

	var loose []int
	for ref, pids := range d.findRunningByLayer() {
		if plan, isPlanned := plans[ref]; isPlanned && plan.Cgroup == "" {
			loose = append(loose, pids...)
		}
		for _, parent := range parents {
			cgroups = append(cgroups, parent.Child(ref.ID()), parent.Child(PodsCgroup).Child(ref.Pod))
		}
	}

	pods, _ := os.ReadDir(d.Pods()) // the directory may be gone
	for _, pod := range pods {
		for _, parent := range parents {
			if ownCgroupName.MatchString(pod.Name()) {
				cgroups = append(cgroups, parent.Child(PodsCgroup).Child(pod.Name()))
			}
		}
	}

	if err := killProcesses(loose); err != nil {
		return err
	}

	return repeatUntilDone(ctx, func() (err error) {
		for _, group := range cgroups {
			err = errors.Join(err, group.Destroy())
		}
		return err
	})
}

func (d Dir) findRunningByLayer() map[Ref][]int {
	pods := regexp.QuoteMeta(overlay.EscapePath(d.Pods()))
	layerOfRun := regexp.MustCompile("^" + pods + "/([0-9a-f]{16})/([a-z0-9]+)/" + upperDir + "$")

	running := map[Ref][]int{}
	for _, pid := range procfs.PIDs() {
		for _, layer := range listRootLayers(pid) {
			if found := layerOfRun.FindStringSubmatch(layer); found != nil {
				ref := Ref{Pod: found[1], Run: found[2]}
				running[ref] = append(running[ref], pid)
				break
			}
		}
	}

	return running
}

// removeEmptyCgroups is for those of which nothing says whose they were: the directory is gone, or an earlier release
// has removed the pod. No other keeper may be using the parent.
func removeEmptyCgroups(parent cgroup.Path) {
	for _, name := range parent.Children() {
		if ownCgroupName.MatchString(name) {
			removeEmptyCgroups(parent.Child(name))
			parent.Child(name).RemoveIfEmpty()
		}
	}
}
