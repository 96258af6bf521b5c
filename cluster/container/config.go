package container

import (
	"fmt"
	"log/slog"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Config configures a [Runtime]. Only Dir is required.
type Config struct {
	// Dir belongs to the Runtime, and Open makes it accessible to its owner only. Dir holds the containers' writable
	// layers, so it must not lie on an overlayfs or on NFS. Dir may be a subdirectory of cluster.Config.Dir, but not
	// the same directory. Moving or deleting Dir kills the containers.
	Dir string

	// Images is the store to pull into, for registries, mirrors and credentials. The caller closes the store after the
	// Runtime. Default: a store with the defaults of package image, in Dir.
	Images *image.Store

	// Program is the OCI runtime: a path, or a name in PATH. Default: crun or runc, the first that starts a container.
	Program string
	// RuntimeClasses has the program for each workload.Pod.RuntimeClass, such as "gvisor": "runsc". Each program must
	// accept runc's command line. A pod that names another class does not start. A program whose file name begins with
	// "runsc" is taken for gVisor: see docs/cluster/sandboxes.md. Default: none.
	RuntimeClasses map[string]string

	// Cgroup is the parent of the cgroups of the containers and of their supervisor. Cgroup is a path from the root of
	// the cgroups, like "/app/pods", and is made if it is missing. For an ordinary user the cgroup must be of version
	// 2, and lie within a cgroup that is delegated to that user and contains this program. Default: for systemd's
	// NAME.service the cgroup of NAME-pods.service if there is such a unit, else "/clusterparts"; for an ordinary user
	// none, so that no limit is enforced.
	Cgroup string

	// Reserved is what all containers together must leave to the node and to the machine's other programs: bytes of
	// "memory", and a number of "pids". If Cgroup or one of its parents has a lower limit than the machine's size, the
	// reserve is taken from that limit. The node offers no more memory than is left, unless it is set to offer more
	// than the machine has. An amount of 0 reserves nothing, and any other amount of memory is at least 1 MiB. CPU
	// cannot be reserved. Reserved needs a Cgroup. Default: a tenth of each, and at most 1 GiB and 4,096.
	Reserved map[string]int64
	// PodPIDs is the most processes and threads that one pod may have, whatever its limit "pids". Negative: no bound.
	// Default: half of what all pods may have.
	PodPIDs int64

	// Devices are offered by the node, and given to the containers that request them. A request for another resource is
	// only counted. The Runtime remembers the resources that it has had devices of, and a pod that requests one waits
	// while its devices are missing, unless cluster.Config.Resources has an amount of it. Default: none.
	Devices *device.Inventory

	// LogDir is where log shippers find the containers' logs, as an absolute path; they expect "/var/log". The logs are
	// then in pods/NAMESPACE_POD_UID/CONTAINER/RESTARTS.log, with links to them in containers/, and are removed with
	// their pods. Several nodes may share LogDir, but a kubelet removes the logs of pods that it does not know. A
	// container whose log cannot be made there runs all the same. A change applies to containers that have not run yet.
	// Default: the logs are in the node's directory. Node.Logs reads them in either place.
	LogDir string

	// SeccompDir has the profiles that pods name as "Localhost/PATH", in the format of Docker or of the OCI. Default:
	// such pods do not start.
	SeccompDir string

	// UnsafeSysctls are the sysctls that pods may set besides Kubernetes' safe ones: names such as
	// "net.core.somaxconn", or beginnings with a star, such as "kernel.msg*". Each must belong to a network or an IPC
	// namespace. A pod can use some of them to take the kernel's memory from other pods. Default: none.
	UnsafeSysctls []string

	// UserIDs is the range from which each pod with workload.Security.UserNamespace gets 65,536 IDs. No pod gets an ID
	// that /etc/passwd or /etc/group names, or that /etc/subuid or /etc/subgid gives to another name than
	// "clusterparts". Give each Runtime of a machine a range of its own: a Runtime knows the IDs of another's pods only
	// while it can see their processes. After a change, pods keep the IDs that they have. Default: see [IDRange].
	UserIDs IDRange

	// ServiceLinks gives containers the variables of runner.Running.ServiceLinks, as Kubernetes does, unless their pod
	// has NoServiceLinks. Default: none, since a variable such as REDIS_PORT means another thing to many programs.
	ServiceLinks bool

	// Logger receives warnings about the container supervisor, and about files and containers that cannot be removed.
	// Nil discards.
	Logger *slog.Logger
}

// minReservedMemory catches a quantity with the wrong suffix.
const minReservedMemory = 1 << 20

// Validate returns the faults that [Open] finds in c on any machine, as joined *clusterparts.FieldError values, or nil.
func (c Config) Validate() error {
	errs := validation.FieldErrors{Object: "container.Config"}
	if c.Dir == "" {
		errs.Add("Dir", "is required")
	}

	if c.LogDir != "" && !filepath.IsAbs(c.LogDir) {
		errs.Addf("LogDir", `is %.80q; must be an absolute path, such as "/var/log"`, c.LogDir)
	}

	for _, class := range slices.Sorted(maps.Keys(c.RuntimeClasses)) {
		if class == "" || c.RuntimeClasses[class] == "" {
			errs.Add("RuntimeClasses["+class+"]", "needs a name and a program")
		}
	}

	if c.Cgroup != "" && (!path.IsAbs(c.Cgroup) || path.Clean(c.Cgroup) != c.Cgroup || c.Cgroup == "/" ||
		strings.HasPrefix(c.Cgroup, "/sys/fs/cgroup")) {
		errs.Addf("Cgroup", `is %q; must be like "/app/pods", without /sys/fs/cgroup`, c.Cgroup)
	}

	for _, name := range slices.Sorted(maps.Keys(c.Reserved)) {
		switch field, amount := "Reserved["+name+"]", c.Reserved[name]; {
		case name != "memory" && name != "pids":
			errs.Add(field, `is unknown; only "memory" and "pids" can be reserved`)
		case amount < 0:
			errs.Addf(field, "is %d; must not be negative", amount)
		case name == "memory" && amount > 0 && amount < minReservedMemory:
			errs.Addf(field, "is %d, in bytes; must be 0 or at least 1Mi (128Mi is 128 MiB, but 128m is 0.128 bytes)",
				amount)
		}
	}

	if least := int64(16); c.PodPIDs > 0 && c.PodPIDs < least {
		errs.Addf("PodPIDs", "is %d; must be at least %d, for the threads of the OCI runtime", c.PodPIDs, least)
	}

	for i, pattern := range c.UnsafeSysctls {
		if !isNamespacedPattern(pattern) {
			errs.Addf(fmt.Sprintf("UnsafeSysctls[%d]", i), `is %.80q; must begin with one of %s, and may end with "*"`,
				pattern, strings.Join(namespacedSysctls, " "))
		}
	}

	c.UserIDs.validate(&errs, "UserIDs")
	return errs.Err()
}

// CheckMachine returns the faults that [Open] finds in a valid c on this machine only, such as a reserve that leaves
// the pods nothing. They are joined *clusterparts.FieldError values. CheckMachine changes nothing, and needs no [Main].
// The default of Cgroup is that of the calling process.
func (c Config) CheckMachine() error { return checkMachine(c) }

func (c *Config) makePathsAbsolute() error {
	errs := validation.FieldErrors{Object: "container.Config"}
	errs.MakeAbsolute("Dir", &c.Dir)
	errs.MakeAbsolute("SeccompDir", &c.SeccompDir)

	resolveProgram := func(field, program string) string {
		if strings.Contains(program, "/") { // a bare name is searched in PATH
			errs.MakeAbsolute(field, &program)
		}
		return program
	}

	c.Program = resolveProgram("Program", c.Program)
	c.RuntimeClasses = maps.Clone(c.RuntimeClasses)
	for class, program := range c.RuntimeClasses {
		c.RuntimeClasses[class] = resolveProgram("RuntimeClasses["+class+"]", program)
	}

	return errs.Err()
}
