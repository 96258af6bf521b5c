package container

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/capability"
	"github.com/clusterparts/clusterparts/internal/pasted"
)

// The defaults of Docker and containerd, which images are made for.
const (
	maskedPaths = `/proc/acpi /proc/asound /proc/interrupts /proc/kcore /proc/keys /proc/latency_stats /proc/sched_debug /proc/scsi
		/proc/timer_list /proc/timer_stats /sys/devices/virtual/powercap /sys/firmware`
	readOnlyPaths = `/proc/bus /proc/fs /proc/irq /proc/sys /proc/sysrq-trigger`
)

// declareGuards tells the node what will hold. Whether the user is root is known only with the image.
func (c *containerRun) declareGuards(nonRoot bool) error {
	guards := []string{
		workload.GuardUser, workload.GuardGroup, workload.GuardNoNewPrivileges, workload.GuardReadOnlyRoot,
		workload.GuardReadOnlyClaims, workload.GuardCapabilities, workload.GuardStrictGroups,
	}
	obstacles := map[string]string{}
	judge := func(guard string, holds bool, otherwise string) {
		obstacles[guard] = otherwise
		if holds {
			guards = append(guards, guard)
		}
	}

	_, hasClass := c.cfg.RuntimeClasses[c.pod.RuntimeClass]
	judge(workload.GuardRuntimeClass, hasClass, fmt.Sprintf("the node's settings lack the runtime class %q",
		c.pod.RuntimeClass))
	judge(workload.GuardNonRoot, nonRoot, "it would run as root; create it again with runAsUser, or with another image")
	judge(workload.GuardSysctls, c.refuseSysctls() == "", c.refuseSysctls())
	judge(workload.GuardHostUsers, c.usersObstacle == "", c.usersObstacle)
	judge(workload.GuardReapOrphans, hasInitProgram, "")
	judge(schema.GuardIdle, hasInitProgram, "the init process needs amd64 or arm64")
	judge(schema.GuardKeepFiles, true, "")
	judge(schema.GuardSingleProcessOOMKill, !c.runsInGVisor(c.pod), "") // to the kernel, it is one program

	// In Kubernetes too, a privileged container is unconfined whatever it asks.
	judge(workload.GuardSELinux, c.pod.Security.Privileged, "")

	if c.pod.Security.Seccomp == "" && slices.Contains(c.pod.Security.Other, workload.GuardSeccomp) {
		judge(workload.GuardSeccomp, false, "its profile is of an unknown kind")
	} else if c.runsInGVisor(c.pod) && strings.HasPrefix(c.pod.Security.Seccomp, "Localhost/") {
		judge(workload.GuardSeccomp, false, "gVisor applies only its own profile")
	} else {
		judge(workload.GuardSeccomp, c.cfg.SeccompDir != "" || !strings.HasPrefix(c.pod.Security.Seccomp, "Localhost/"),
			"the node has no directory of seccomp profiles")
	}

	err := c.pod.Agent.Enforces(guards, slices.Concat(c.enforcedLimits(), c.deviceLimits()))
	refusal, isRefused := errors.AsType[*runner.GuardError](err)
	if !isRefused {
		return err
	}

	err = &guardRefusal{refusal, obstacles}
	if slices.Contains(refusal.Guards, workload.GuardNonRoot) { // the image's user is the same everywhere
		return &runner.PodError{Err: err}
	}

	return err
}

// guardRefusal says what stands in the way of each guard. A GuardError's own text blames the node, also where the pod
// is at fault.
type guardRefusal struct {
	cause     *runner.GuardError
	obstacles map[string]string // by guard; none for those that this runner never enforces
}

func (e *guardRefusal) Unwrap() error { return e.cause }

func (e *guardRefusal) Error() string {
	var reasons []string
	var others runner.GuardError
	for _, guard := range e.cause.Guards {
		if obstacle := e.obstacles[guard]; obstacle != "" {
			reasons = append(reasons, "it asks for "+guard+", but "+obstacle)
		} else {
			others.Guards = append(others.Guards, guard)
		}
	}

	if len(others.Guards) > 0 {
		reasons = append(reasons, others.Error())
	}

	return strings.Join(reasons, "; ")
}

// confine applies the pod's Security, but for the user.
func (c *containerRun) confine(b *bundle) (err error) {
	s, linux := c.pod.Security, b.spec.Linux
	kept, err := c.keptCapabilities()
	if err != nil {
		return err
	}

	// Only root keeps them past exec.
	b.spec.Process.Capabilities = &specs.LinuxCapabilities{Bounding: kept, Effective: kept, Permitted: kept}
	b.spec.Process.NoNewPrivileges, b.spec.Root.Readonly = s.NoNewPrivileges, s.ReadOnlyRoot
	c.addSysctls(linux)
	if !userns.Current().Nested { // there, no device can be made, and the user's own rights decide
		// The runtime adds null and the like.
		linux.Resources.Devices = []specs.LinuxDeviceCgroup{{Allow: s.Privileged, Access: "rwm"}}
	}

	if s.Privileged {
		if !slices.ContainsFunc(c.pod.Mounts, func(m workload.Mount) bool { return filepath.Clean(m.Path) == "/dev" }) {
			linux.Devices = listDevices()
		}
	} else {
		linux.MaskedPaths = append(linux.MaskedPaths, strings.Fields(maskedPaths)...)
		linux.ReadonlyPaths = strings.Fields(readOnlyPaths)
	}

	linux.Seccomp, err = c.loadSeccomp(&b.spec)
	return err
}

// keptCapabilities leaves out those that this process lacks.
func (c *containerRun) keptCapabilities() (names []string, err error) {
	s := c.pod.Security
	added, _, unknownAdded := capability.Parse(s.AddCapabilities)

	_, _, unknownDropped := capability.Parse(s.DropCapabilities)
	kept := capability.Kept(s.AddCapabilities, s.DropCapabilities)
	switch {
	case len(unknownAdded) > 0:
		return nil, c.podError("capabilities.add", "has %q, which is no capability", unknownAdded[0])
	case len(unknownDropped) > 0:
		return nil, c.podError("capabilities.drop", "has %q, which is no capability", unknownDropped[0])
	case s.Privileged:
		kept = capability.All
	case c.pod.NetNS != "" || c.pod.HostNetwork:
	case (added & kept).Has(unix.CAP_NET_ADMIN):
		// It takes the network for its own, as the init container of a service mesh does.
		return nil, c.fieldError("capabilities.add",
			"has NET_ADMIN, which would change the machine's network; that needs hostNetwork, or a node in Namespaces mode")
	default: // nor is it to read the machine's traffic
		kept &^= (1<<unix.CAP_NET_ADMIN | 1<<unix.CAP_NET_RAW) &^ added
	}

	for number, name := range capability.Names() {
		if !kept.Has(number) {
			continue
		}
		if held, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, uintptr(number), 0, 0, 0); held == 1 {
			names = append(names, "CAP_"+name)
		} else if added.Has(number) {
			c.pod.Agent.WarnOnce("capability "+name, "containers do not get a capability that the node lacks",
				"capability", name, "pod", c.pod.Key())
		}
	}

	return names, nil
}

// loadSeccomp needs the spec's capabilities, since a profile allows the calls that go with them.
func (c *containerRun) loadSeccomp(spec *specs.Spec) (*specs.LinuxSeccomp, error) {
	choice := c.pod.Security.Seccomp
	name, isLocal := strings.CutPrefix(choice, "Localhost/")
	isUnnamed := choice == "" || isLocal && c.cfg.SeccompDir == "" // the node waives the latter

	switch {
	case choice == "Unconfined" || isUnnamed && c.pod.Security.Privileged:
		return nil, nil
	case choice == "RuntimeDefault" || isUnnamed:
		return defaultSeccomp(spec)
	case !isLocal || !filepath.IsLocal(name):
		return nil, c.podError("seccompProfile",
			`is %q; must be "RuntimeDefault", "Unconfined", or "Localhost/" and a relative path`, choice)
	}

	text, err := os.ReadFile(filepath.Join(c.cfg.SeccompDir, name))
	if err != nil {
		return nil, fmt.Errorf("seccomp profile: %w", err)
	}

	profile, err := seccomp.LoadProfile(string(text), spec)
	if err == nil && (profile == nil || profile.DefaultAction == "") {
		err = errors.New("it has no defaultAction")
	}
	if err != nil {
		return nil, fmt.Errorf("seccomp profile %s: %w", name, pasted.ExplainJSON(text, err))
	}

	return profile, nil
}

// listDevices returns the machine's devices, but for the terminals, of which a container has its own.
func listDevices() (devices []specs.LinuxDevice) {
	_ = filepath.WalkDir("/dev", func(path string, entry fs.DirEntry, err error) error {
		var stat unix.Stat_t
		switch {
		case err != nil: // it has gone, or is closed to this user
		case path == "/dev/pts" || path == "/dev/shm" || path == "/dev/mqueue":
			return fs.SkipDir
		case entry.Type()&fs.ModeDevice != 0 && path != "/dev/console" && path != "/dev/ptmx" &&
			unix.Lstat(path, &stat) == nil:
			number := uint64(stat.Rdev) //nolint:unconvert // its type varies
			device := specs.LinuxDevice{
				Path: path, Type: "b", Major: int64(unix.Major(number)), Minor: int64(unix.Minor(number)),
				FileMode: new(fs.FileMode(stat.Mode).Perm()), UID: &stat.Uid, GID: &stat.Gid,
			}
			if entry.Type()&fs.ModeCharDevice != 0 {
				device.Type = "c"
			}
			devices = append(devices, device)
		}

		return nil
	})

	return devices
}
