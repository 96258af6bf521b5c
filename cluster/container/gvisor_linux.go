package container

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// gVisorsOwnDirs have file systems of gVisor's kernel. The machine has other files at those paths.
var gVisorsOwnDirs = []string{"/dev", "/proc", "/sys"}

func (m *linuxMachine) runsInGVisor(r runner.Running) bool {
	return keeper.IsGVisor(cmp.Or(m.cfg.RuntimeClasses[r.RuntimeClass], m.cfg.Program))
}

// checkFitsGVisor refuses what needs a kernel that containers share. In gVisor each has its own, and only one at a time
// can have the pod's network.
func (c *containerRun) checkFitsGVisor() error {
	const alone = "gVisor runs only one container of a pod at a time"
	isSidecar := func(other workload.Container) bool { return other.Sidecar }

	switch {
	case !c.runsInGVisor(c.pod):
	case c.pod.SharePID || c.pod.HostPID || c.pod.HostIPC || c.pod.Target != "":
		return c.fieldError("runtimeClass", "is gVisor, in which a container shares neither processes nor IPC")
	case !hasOwnNetwork(c.pod):
	case len(c.whole.Containers) > 0:
		return c.fieldError("containers", "must be empty, since %s", alone)
	case slices.ContainsFunc(c.whole.Init, isSidecar):
		return c.fieldError("init", "must have no sidecar, since %s", alone)
	case c.isDebug():
		return c.fieldError("debug", "must be empty, since %s", alone)
	}

	return nil
}

// fitToGVisor changes a bundle that has all its mounts.
func (c *containerRun) fitToGVisor(b *bundle) error {
	if !c.runsInGVisor(c.pod) {
		return nil
	}

	// Unless something is mounted there, gVisor covers an empty /tmp with memory that the node cannot see.
	others := b.spec.Mounts
	if !slices.ContainsFunc(others, func(m specs.Mount) bool { return m.Destination == "/tmp" }) {
		b.spec.Mounts = nil
		b.bindSource(keeper.Source{Name: "/tmp of the image", SubPath: "tmp", Create: true}, "/tmp",
			"rprivate", accessOption(c.pod.Security.ReadOnlyRoot))
		b.spec.Mounts = append(b.spec.Mounts, others...)
	}

	// The calls for files must find these directories to refuse them, and gVisor would not make them.
	for _, dir := range gVisorsOwnDirs {
		b.plan.Sources = append(b.plan.Sources, keeper.Source{Name: dir, SubPath: dir[1:], Create: true})
	}

	b.plan.Flags = keeper.GVisorFlags()
	switch {
	case c.pod.HostNetwork:
		b.plan.Flags = append(b.plan.Flags, "--network=host")
	case c.pod.NetNS == "":
		b.plan.Flags = append(b.plan.Flags, "--network=none")
		c.pod.Agent.WarnOnce("gVisor's network", "containers in gVisor have a network only in the mode Namespaces",
			"pod", c.pod.Key())
	default:
		if err := podnet.PrepareForSandbox(c.pod.NetNS, c.pod.Status.Addrs); err != nil {
			return fmt.Errorf("preparing the pod's network for gVisor: %w", err)
		}
	}

	return nil
}

// checkLayerIsUsed refuses a runtime that may keep the container's changes elsewhere than in its writable layer.
func (t *target) checkLayerIsUsed(plan keeper.Plan) error {
	if name := filepath.Base(plan.Runtime); name == "crun" || name == "runc" { // also if the container has used chroot
		return nil
	}

	root, err := t.openRoot()
	if errors.Is(err, errors.ErrUnsupported) {
		return fmt.Errorf("container: %s may hide the container's changes: %w", filepath.Base(plan.Runtime), err)
	} else if err != nil {
		return err
	}

	return root.Close()
}
