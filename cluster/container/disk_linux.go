package container

import (
	"context"
	"errors"
	"os"
	"slices"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/host/quota"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

// makeLayer makes the directories of a run's writable layer, so that the node can give them a quota while they are
// empty. The run's other files stay outside the quota: a container with a full layer must still take commands.
func (c *containerRun) makeLayer(b *bundle) (err error) {
	if c.layout.HasImage {
		err = c.moveFilesIntoLayer(b)
	} else {
		err = makeLayerDirs(c.dir.Writable(c.record.Ref))
	}

	if err != nil || !c.pod.KeepFiles {
		return err
	}
	return c.commitKeptLayer()
}

func makeLayerDirs(dirs []string) error {
	for _, dir := range dirs {
		if _, err := os.Lstat(dir); err == nil { // it was kept
			continue
		}

		// The mode is that of the container's root, whatever the umask.
		if err := errors.Join(os.Mkdir(dir, 0o755), os.Chmod(dir, 0o755)); err != nil {
			return err
		}
	}

	return nil
}

// countLayer adds the recorded run to the node's count of the pod's files.
func (c *containerRun) countLayer() {
	ref := c.record.Ref
	plan, _ := keeper.ReadPlan(c.dir.Run(ref)) // without it the run has no processes
	layer := runner.Layer{
		Dir:          c.dir.Run(ref), // the container can also write to its /etc/hosts
		Writable:     c.dir.Writable(ref),
		KeepsProject: c.record.KeepsProject,
		PodDir:       c.dir.Pod(ref.Pod),
		PIDs:         plan.Cgroup.PIDs,
		Allowance:    max(c.layout.Capacity-c.diskLimit(), 0),
	}
	if c.layout.HasImage {
		layer.Writable, layer.MeasureWritable = []string{c.dir.LayerImage(c.id)}, c.measureLayerImage()
	}

	c.pod.CountLayer(layer)
}

// The type and number of the ioctls by which the owner of a file changes its project, or stops a directory from passing
// its project on. The higher bits of a request differ between architectures, and the kernel ignores those above 32.
const (
	setFlags      = 'f'<<8 | 2  // FS_IOC_SETFLAGS
	setAttributes = 'X'<<8 | 32 // FS_IOC_FSSETXATTR
	requestBits   = 16
)

// keepInProject takes those ioctls out of the default seccomp profile, on a node with project quotas. It reports
// whether it did. A pod's own choice of a profile stays as it is, and the node then reads that pod's directories.
func (c *containerRun) keepInProject(b *bundle) bool {
	profile, choice := b.spec.Linux.Seccomp, c.pod.Security.Seccomp
	if profile == nil || choice != "" && choice != "RuntimeDefault" {
		return false
	}
	if !quota.IsEnforced(string(c.dir)) && !quota.IsEnforced(c.pod.PodStateDir) {
		return false
	}

	refuseChangesOfProject(profile)
	return !slices.Contains(b.spec.Process.Capabilities.Bounding, "CAP_SYS_ADMIN") // which can lift a quota
}

func refuseChangesOfProject(profile *specs.LinuxSeccomp) {
	isWayOut := func(name string) bool { return name == "ioctl" || name == "file_setattr" }
	for i, rule := range profile.Syscalls {
		profile.Syscalls[i].Names = slices.DeleteFunc(slices.Clone(rule.Names), isWayOut)
	}

	profile.Syscalls = slices.DeleteFunc(profile.Syscalls, func(r specs.LinuxSyscall) bool { return len(r.Names) == 0 })
	profile.Syscalls = append(profile.Syscalls, allowIoctlsBut([]uint64{setFlags, setAttributes}, 0, 0)...)
}

// allowIoctlsBut returns the rules for the requests that begin with a prefix of so many bits. A rule cannot say "all
// but these", so there is one for each shortest prefix that no refused request has.
func allowIoctlsBut(refused []uint64, prefix uint64, bits int) []specs.LinuxSyscall {
	mask := uint64(1<<bits-1) << (requestBits - bits)
	if !slices.ContainsFunc(refused, func(request uint64) bool { return request&mask == prefix }) {
		return []specs.LinuxSyscall{{
			Names:  []string{"ioctl"},
			Action: specs.ActAllow,
			Args:   []specs.LinuxSeccompArg{{Index: 1, Op: specs.OpMaskedEqual, Value: mask, ValueTwo: prefix}},
		}}
	}
	if bits == requestBits {
		return nil
	}

	next := uint64(1) << (requestBits - bits - 1)
	return append(allowIoctlsBut(refused, prefix, bits+1), allowIoctlsBut(refused, prefix|next, bits+1)...)
}

// reclaim is behind cluster.Attachment.Reclaim. The layer of a container goes when its run ends, or is kept on
// purpose. So only those of pods that have gone without a word can be freed.
func (m *linuxMachine) reclaim(ctx context.Context, dir string) (freed bool, err error) {
	if dir == m.cfg.Images.Dir() {
		return m.cfg.Images.Reclaim(ctx)
	}

	entries, _ := os.ReadDir(m.dir.Pods()) // then there is nothing to free
	for _, entry := range entries {
		if id := entry.Name(); isPodID(id) && !m.isOwned(id) {
			m.sweep()
			_, err := os.Lstat(m.dir.Pod(id))
			return err != nil, nil
		}
	}

	return false, nil
}
