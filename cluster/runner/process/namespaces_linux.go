package process

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podhost"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"golang.org/x/sys/unix"
)

// hostnameOf returns "" for a pod that has the machine's name.
func hostnameOf(r runner.Running) string {
	if name := podhost.Name(r); name != "" && mayMount() {
		return name
	}
	return ""
}

// machineUser returns the user that cmd runs as, or nil if that is the node's or one of a user namespace.
func machineUser(cmd *exec.Cmd) *syscall.Credential {
	if (cmd.SysProcAttr.Cloneflags|cmd.SysProcAttr.Unshareflags)&unix.CLONE_NEWUSER != 0 {
		return nil
	}
	return cmd.SysProcAttr.Credential
}

// hostUser returns the user that the machine's files see in cmd.
func hostUser(cmd *exec.Cmd) access.User {
	user, attributes := ownUser(cmd), cmd.SysProcAttr
	if attributes.Credential == nil {
		return user
	}
	return access.User{UID: hostID(user.UID, attributes.UidMappings), GID: hostID(user.GID, attributes.GidMappings)}
}

func hostID(id uint32, mappings []syscall.SysProcIDMap) uint32 {
	for _, m := range mappings {
		if offset := id - uint32(m.ContainerID); offset < uint32(m.Size) {
			return uint32(m.HostID) + offset
		}
	}
	return id
}

// startInPod starts cmd in the pod's namespaces and with its guards, and reports whether it is in the cgroup, which may
// be empty. A probe names the pod's shim, to see what the pod sees. A child gets all that from the thread that forks
// it.
func startInPod(cmd *exec.Cmd, r runner.Running, group cgroup, shim processID) (inCgroup bool, err error) {
	s, user := r.Security, machineUser(cmd)
	var hidden []string
	if mayReveal(cmd) {
		dirs := ownDirectories(r)
		if slices.ContainsFunc(dirs, func(dir string) bool { return findClosedParent(user, dir) != "" }) {
			hidden = dirs
		}
	}

	if err := podhost.Check(hostnameOf(r)); err != nil {
		return false, err
	}
	if cmp.Or(r.HostnameOverride, r.Hostname) != "" && !mayMount() {
		r.Agent.WarnOnce("hostname", "pods have the machine's host name, since the node lacks CAP_SYS_ADMIN",
			"pod", r.Key())
	}

	protects := (s.ReadOnlyRoot || len(s.ReadOnlyClaims) > 0) && mayMountReadOnly()
	mounts := protects || hidden != nil || len(r.DNS.Servers) > 0 || hostnameOf(r) != ""
	if !mounts && r.NetNS == "" && user == nil && !s.NoNewPrivileges && !limitsCapabilities(s) {
		return group.startWithin(cmd)
	}

	cmd.SysProcAttr.Pdeathsig = 0 // it would come when the thread ends
	err = onDisposableThread(func() error {
		if err := enterNetwork(r.NetNS); err != nil {
			return fmt.Errorf("cluster: entering the pod's namespace: %w", err)
		}

		if mounts && (shim.PID == 0 || !joinNamespaces(shim)) {
			if err := makeNamespaces(r, user, hidden, protects); err != nil {
				return fmt.Errorf("cluster: making the pod's mounts: %w", err)
			}
		}

		if err := dropPrivileges(s, user != nil); err != nil {
			return fmt.Errorf("cluster: dropping the pod's privileges: %w", err)
		}

		inCgroup, err = group.startWithin(cmd)
		return err
	})

	return inCgroup, err
}

func enterNetwork(path string) error {
	if path == "" {
		return nil
	}

	target, err := os.Open(path)
	if err != nil {
		return err
	}
	defer target.Close()

	if err := unix.Setns(int(target.Fd()), unix.CLONE_NEWNET); err != nil {
		return os.NewSyscallError("setns", err)
	}

	// The ports are all the pod's, so it needs no privilege for the low ones. Container runtimes do the same.
	// Without it a pod is told so when it binds.
	_ = os.WriteFile("/proc/sys/net/ipv4/ip_unprivileged_port_start", []byte("0"), 0)
	return nil
}

// joinNamespaces reports whether the thread has got the host name and the mounts of a process.
func joinNamespaces(id processID) bool {
	for _, kind := range []string{"uts", "mnt"} {
		fd, err := unix.Open(procfs.Path(id.PID, "ns/"+kind), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return false
		}
		defer unix.Close(fd)
		if !id.isAlive() || unix.Unshare(unix.CLONE_FS) != nil || unix.Setns(fd, 0) != nil {
			return false
		}
	}

	return true
}

func makeNamespaces(r runner.Running, user *syscall.Credential, hidden []string, protects bool) error {
	if err := unshareMounts(); err != nil {
		return err
	}

	if name := hostnameOf(r); name != "" {
		if err := unix.Unshare(unix.CLONE_NEWUTS); err != nil {
			return os.NewSyscallError("unshare", err)
		}
		if err := unix.Sethostname([]byte(name)); err != nil {
			return os.NewSyscallError("sethostname", err)
		}
	}

	if files := ownFiles(r); len(files) > 0 {
		if err := mountOwnEtc(files, r.Dir); err != nil {
			return err
		}
	}

	if len(r.DNS.Servers) > 0 {
		if err := hideResolvers(); err != nil {
			return err
		}
	}
	if hidden != nil {
		if err := revealDirectories(user, hidden); err != nil {
			return err
		}
	}

	if protects {
		return protectFiles(r)
	}

	return nil
}
