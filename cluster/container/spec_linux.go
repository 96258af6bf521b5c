package container

import (
	"cmp"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/cgroupfs"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
)

// specVersion is the oldest that has all that is used, so that old runtimes take it.
const specVersion = "1.0.2"

func hasOwnNetwork(r runner.Running) bool { return r.NetNS != "" && !r.HostNetwork }

// mostOpenFiles returns a container's limit of open files. With more than a million, programs that close each
// descriptor take minutes. One process that leaks descriptors must also not use up those of the machine.
func mostOpenFiles() uint64 {
	var own unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &own) // the resource exists
	most := min(own.Max, 1<<20)

	text, _ := os.ReadFile("/proc/sys/fs/file-max") // then only the limit above holds
	if ofMachine, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil {
		most = min(most, ofMachine/2)
	}

	return most
}

// newBundle returns the namespaces and the file systems that every container has.
func (c *containerRun) newBundle() *bundle {
	most := mostOpenFiles()
	b := &bundle{
		files: map[string][]byte{},
		plan: keeper.Plan{
			Hostname:   c.ownHostname(),
			Stdin:      c.pod.Stdin,
			StdinOnce:  c.pod.StdinOnce,
			TTY:        c.pod.TTY,
			Tethered:   c.pod.AtMostOne,
			SharesPIDs: c.pod.HostPID || c.pod.SharePID,
		},
		spec: specs.Spec{
			Version: specVersion, Root: &specs.Root{Path: keeper.RootDir},
			Process: &specs.Process{
				Terminal: c.pod.TTY,
				Rlimits:  []specs.POSIXRlimit{{Type: "RLIMIT_NOFILE", Soft: most, Hard: most}},
			},
			Linux: &specs.Linux{Resources: &specs.LinuxResources{}, Namespaces: []specs.LinuxNamespace{
				{Type: specs.MountNamespace},
				{Type: specs.UTSNamespace, Path: keeper.MountsDir + "/uts"},
			}},
		},
	}

	linux := b.spec.Linux
	if !c.pod.HostIPC {
		ipc := specs.LinuxNamespace{Type: specs.IPCNamespace, Path: keeper.MountsDir + "/ipc"}
		linux.Namespaces = append(linux.Namespaces, ipc)
	}
	if !b.plan.SharesPIDs {
		linux.Namespaces = append(linux.Namespaces, specs.LinuxNamespace{Type: specs.PIDNamespace})
	}

	if hasOwnNetwork(c.pod) {
		linux.Namespaces = append(linux.Namespaces, specs.LinuxNamespace{
			Type: specs.NetworkNamespace,
			Path: keeper.MountsDir + "/net",
		})
		// Images count on it, as Docker and containerd set it.
		linux.Sysctl = map[string]string{"net.ipv4.ip_unprivileged_port_start": "0"}
		if !userns.Current().Nested {
			linux.Sysctl[pingGroups] = allGroups
		}
	}

	if c.hasOwnCgroupNamespace() {
		linux.Namespaces = append(linux.Namespaces, specs.LinuxNamespace{Type: specs.CgroupNamespace})
	}

	c.addSystemMounts(b)
	return b
}

func (c *containerRun) hasOwnCgroupNamespace() bool {
	return cgroup.Unified() && c.cgroup != "" && !c.pod.Security.Privileged
}

func (c *containerRun) addSystemMounts(b *bundle) {
	ids, access := userns.Current(), "ro"
	if c.pod.Security.Privileged {
		access = "rw"
	}

	add := func(kind, destination string, options ...string) {
		b.spec.Mounts = append(b.spec.Mounts, specs.Mount{
			Type:        kind,
			Source:      kind,
			Destination: destination,
			Options:     append(options, "nosuid"),
		})
	}

	terminals := []string{"noexec", "newinstance", "ptmxmode=0666", "mode=0620"}
	if ids.HasGroup(5) {
		terminals = append(terminals, "gid=5")
	}

	if ids.Nested && c.pod.HostPID { // only the owner of a namespace may mount its proc or sysfs
		b.bind("/proc", "/proc")
	} else {
		add("proc", "/proc", "noexec", "nodev")
	}

	add("tmpfs", "/dev", "strictatime", "mode=755", c.devSizeOption())
	add("devpts", "/dev/pts", terminals...)
	if !ids.Nested || !c.pod.HostIPC { // the queues work without it, and only the namespace's owner may mount it
		add("mqueue", "/dev/mqueue", "noexec", "nodev")
	}

	if ids.Nested {
		b.bind("/sys", "/sys", "nosuid", "noexec", "nodev", access)
	} else {
		add("sysfs", "/sys", "noexec", "nodev", access)
	}

	switch {
	case ids.Nested && !c.hasOwnCgroupNamespace():
		b.spec.Linux.MaskedPaths = []string{"/sys/fs/cgroup"} // its user may write there
	case cgroup.Unified() && !c.hasOwnCgroupNamespace():
		// A new mount in the machine's cgroup namespace would reset the machine's options, such as nsdelegate.
		b.bind("/sys/fs/cgroup", "/sys/fs/cgroup", "rprivate", "nosuid", "noexec", "nodev", access)
	default: // programs such as the JVM size themselves by what they find there
		add("cgroup", "/sys/fs/cgroup", "noexec", "nodev", "relatime", access)
	}

	// Also with HostIPC, since the machine's has the Secrets and keys of all pods.
	shm := keeper.Source{Name: ".shm", Tmpfs: "mode=1777," + c.devSizeOption()}
	b.bindSource(shm, "/dev/shm", "nosuid", "noexec", "nodev")
}

// devSizeOption bounds /dev and /dev/shm. No kill frees their files, so they must leave an idle pod room for the
// command that removes them.
func (c *containerRun) devSizeOption() string {
	size := int64(64 << 20)
	if limit := cmp.Or(c.whole.Limits["memory"], c.whole.TotalLimit("memory")); c.whole.Idle && limit > 0 {
		size = min(size, max(limit/4, 64<<10))
	}

	return "size=" + strconv.FormatInt(size>>10, 10) + "k"
}

// bind adds a mount in place of any other at its destination.
func (b *bundle) bind(source, destination string, options ...string) {
	destination = path.Join("/", destination)
	b.spec.Mounts = slices.DeleteFunc(b.spec.Mounts, func(m specs.Mount) bool { return m.Destination == destination })
	b.spec.Mounts = append(b.spec.Mounts, specs.Mount{
		Type:        "bind",
		Source:      source,
		Destination: destination,
		Options:     append([]string{"rbind"}, options...),
	})
}

func (b *bundle) bindSource(source keeper.Source, destination string, options ...string) {
	b.bind(keeper.MountsDir+"/"+strconv.Itoa(len(b.plan.Sources)), destination, options...)
	b.plan.Sources = append(b.plan.Sources, source)
}

// orderMounts puts a mount after those that would hide it. An image's VOLUME is that directory of the run's own root,
// mounted so that it is writable also in a root that is not. Those come first: one within a claim must not hide the
// claim, and lose the data.
func (b *bundle) orderMounts(imageVolumes []string) {
	depth := func(m specs.Mount) int { return strings.Count(m.Destination, "/") }
	others := slices.SortedStableFunc(slices.Values(b.spec.Mounts), func(a, b specs.Mount) int {
		return depth(a) - depth(b)
	})

	b.spec.Mounts = nil
	for _, name := range imageVolumes {
		dir := path.Join("/", name)
		if dir != "/" && !slices.ContainsFunc(others, func(m specs.Mount) bool {
			return strings.HasPrefix(dir+"/", m.Destination+"/")
		}) {
			b.bindSource(keeper.Source{Name: dir + " of the image", SubPath: dir[1:], Create: true}, dir,
				"rprivate", "rw")
		}
	}

	b.spec.Mounts = append(b.spec.Mounts, others...)
}

// addLimits takes a limit of 0 for none, as Kubernetes does.
func (c *containerRun) addLimits(b *bundle) {
	limits, resources, controllers := c.pod.Limits, b.spec.Linux.Resources, c.cgroup.Controllers()
	isGuaranteed := c.whole.IsGuaranteed() && slices.Contains(controllers, "memory")
	b.spec.Process.OOMScoreAdj = new(procfs.OOMScore(c.pod.Requests["memory"], c.pod.Priority, isGuaranteed))

	if slices.Contains(controllers, "cpu") {
		// Without a request it has the least weight, as in Kubernetes. The default is that of a whole core.
		resources.CPU = &specs.LinuxCPU{Shares: new(cgroup.Shares(cmp.Or(c.pod.Requests["cpu"], limits["cpu"])))}
		if millicores := limits["cpu"]; millicores > 0 {
			millicores = min(millicores, cmp.Or(c.whole.TotalLimit("cpu"), millicores)) // or version 1 refuses
			resources.CPU.Quota = new(cgroupfs.CPUQuota(millicores))
			resources.CPU.Period = new(uint64(cgroupfs.CPUPeriod))
		}
	}

	if bytes := limits["memory"]; bytes > 0 && slices.Contains(controllers, "memory") {
		resources.Memory = &specs.LinuxMemory{Limit: &bytes}
		if cgroup.Unified() || cgroup.Path("/").Has("memory", "memory.memsw.limit_in_bytes") {
			resources.Memory.Swap = &bytes // both together, so no swap
		}

		// Most containers are not whole once they have lost one of their processes.
		if cgroup.Unified() && !c.pod.SingleProcessOOMKill {
			resources.Unified = map[string]string{"memory.oom.group": "1"}
		}
	}

	if count := limits["pids"]; count > 0 && slices.Contains(controllers, "pids") {
		resources.Pids = &specs.LinuxPids{Limit: new(min(count, cgroupfs.MaxPIDs))}
	}

	if c.cgroup == "" {
		b.spec.Linux.Resources = nil
	}
}
