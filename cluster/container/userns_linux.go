package container

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/netns"
)

// asksForUsers also holds for a row of an earlier version, which has only the guard.
func asksForUsers(r runner.Running) bool {
	return slices.Contains(r.Security.Guards(), workload.GuardHostUsers)
}

// findUsersObstacle returns why a pod that asks for a user namespace cannot have one, or "".
func (m *linuxMachine) findUsersObstacle(id string, r runner.Running) (string, error) {
	if !asksForUsers(r) {
		return "", nil
	}
	if r.HostNetwork || r.HostPID || r.HostIPC {
		return "a user namespace excludes hostNetwork, hostPID and hostIPC", nil
	}
	if m.runsInGVisor(r) {
		return "gVisor cannot join the pod's user namespace", nil
	}
	if err := m.probeUsers(); err != nil {
		return err.Error(), nil
	}

	isRegistered := m.isOwned(id) // before the IDs are read, since those are reserved first
	first, err := m.firstIDOf(id)
	if err == nil && isRegistered && first == 0 {
		return "the pod was started without a user namespace; delete the pod", nil
	}

	return "", err
}

// probeUsers remembers only a success, since an operator may mend the machine.
func (m *linuxMachine) probeUsers() error {
	if m.mapsUsers.Load() {
		return nil
	}
	if err := userns.Probe(string(m.dir), m.cfg.UserIDs.withDefaults().First); err != nil {
		return err
	}

	m.mapsUsers.Store(true)
	return nil
}

// newNetNS returns a network namespace that belongs to a new user namespace with the pod's IDs, or nil for a pod that
// is not to have one. The keeper finds the user namespace through the network, which the node keeps for the pod.
func (m *linuxMachine) newNetNS(ctx context.Context, r runner.Running) (*os.File, error) {
	id := podID(r.Pod)
	if obstacle, err := m.findUsersObstacle(id, r); !asksForUsers(r) || obstacle != "" || err != nil {
		return nil, err // the runner reports an obstacle, unless the node waives the guard
	}

	use, _, done := m.usePod(id)
	defer done()

	err := use.inTurn(ctx, func() error {
		if err := m.reserveIDs(id); err != nil {
			return err
		}
		return m.registerPod(id, r.PodStateDir, r.KeepFiles)
	})
	if err != nil {
		return nil, err
	}

	first, err := m.firstIDOf(id)
	if err != nil {
		return nil, err
	}

	namespaces, err := userns.New(first, "net")
	if err != nil {
		return nil, fmt.Errorf("making its user namespace: %w", err)
	}

	namespaces["user"].Close()
	return namespaces["net"], nil
}

// settleUsers follows declareGuards, and precedes registerPod. It decides for all containers of the pod whether they
// have a user namespace, and sets firstID.
func (c *containerRun) settleUsers() (err error) {
	switch {
	case !asksForUsers(c.pod):
	case c.usersObstacle == "":
		err = c.reserveIDs(c.id)
	default: // the node waives the guard
		err = os.Remove(filepath.Join(c.dir.Pod(c.id), idsLink))
		if errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
	}
	if err != nil {
		return err
	}

	c.firstID, err = c.firstIDOf(c.id)
	return err
}

// joinUsers puts the container of a complete bundle into the pod's user namespace, if the pod has one.
func (c *containerRun) joinUsers(b *bundle) error {
	if c.firstID == 0 {
		return nil
	}
	if err := c.checkFitsUsers(b); err != nil {
		return err
	}

	b.mapUsers(c.firstID)
	if held, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0); held != 1 {
		b.spec.Process.Rlimits = nil // runc would set them from outside, and fail; the container has the keeper's
	}

	linux := b.spec.Linux
	if c.pod.Security.UnmaskedProc {
		linux.MaskedPaths = nil
		linux.ReadonlyPaths = nil
	}

	b.bindDevices()
	return c.fitNetworkToUsers(b)
}

func (c *containerRun) checkFitsUsers(b *bundle) error {
	user := b.spec.Process.User
	if highest := slices.Max(slices.Concat([]uint32{user.UID, user.GID}, user.AdditionalGids)); highest >= idsPerPod {
		path, verb := c.findSourceOfID(int(highest))
		return c.podError(path, "%s %d, but the pod's user namespace has only 0 to %d", verb, highest, idsPerPod-1)
	}

	for i, m := range c.pod.Mounts {
		if m.Propagation == "Bidirectional" {
			return c.podError(fmt.Sprintf("mounts[%d].propagation", i),
				"is Bidirectional, but no mount leaves a user namespace")
		}
	}

	return nil
}

func (b *bundle) mapUsers(firstID uint32) {
	b.plan.FirstID = firstID
	b.spec.Root.Path = filepath.Join(keeper.MappedRunDir, keeper.RootDir)

	linux := b.spec.Linux
	linux.UIDMappings = []specs.LinuxIDMapping{{HostID: firstID, Size: idsPerPod}}
	linux.GIDMappings = linux.UIDMappings
	linux.Namespaces = append(linux.Namespaces, specs.LinuxNamespace{
		Type: specs.UserNamespace,
		Path: keeper.MountsDir + "/user",
	})
}

// runtimesDevices are those that a runtime gives to every container.
var runtimesDevices = []string{"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty"}

// bindDevices replaces the container's devices by mounts of the machine's, whose owners and modes stay in force. crun
// would make them anew for the container's root, and so give a privileged container the machine's disks.
func (b *bundle) bindDevices() {
	if len(b.spec.Linux.Devices) == 0 {
		return
	}

	machines := listDevices()
	for _, device := range b.spec.Linux.Devices {
		i := slices.IndexFunc(machines, func(d specs.LinuxDevice) bool {
			return d.Type == device.Type && d.Major == device.Major && d.Minor == device.Minor
		})

		isInPlace := func(m specs.Mount) bool { return m.Destination == device.Path }
		if i >= 0 && !slices.Contains(runtimesDevices, device.Path) && !slices.ContainsFunc(b.spec.Mounts, isInPlace) {
			b.bind(machines[i].Path, device.Path)
		}
	}

	b.spec.Linux.Devices = nil
}

// fitNetworkToUsers deals with what only the owner of a network namespace may do: mount sysfs, and set sysctls. The pod
// is not the owner on the machine's network, or if its node has not asked newNetNS.
func (c *containerRun) fitNetworkToUsers(b *bundle) error {
	isOwner, err := c.ownsNetwork()
	if err != nil {
		return err
	}

	sysctls := b.spec.Linux.Sysctl
	if sysctls[pingGroups] == allGroups { // the kernel refuses groups that the writer's namespace lacks
		sysctls[pingGroups] = fmt.Sprint("0 ", idsPerPod-1)
	}
	if isOwner {
		return nil
	}

	for i, m := range b.spec.Mounts {
		if m.Type == "sysfs" {
			options := append([]string{"rbind"}, m.Options...)
			b.spec.Mounts[i] = specs.Mount{Type: "bind", Source: "/sys", Destination: m.Destination, Options: options}
		}
	}

	if !hasOwnNetwork(c.pod) {
		return nil
	}

	return c.setNetworkSysctls(sysctls)
}

func (c *containerRun) ownsNetwork() (bool, error) {
	netNS, err := c.openNetNS()
	if netNS == nil {
		return false, err
	}
	defer netNS.Close()

	owner, err := userns.OwnerOf(netNS)
	if owner == nil {
		return false, err
	}

	return true, owner.Close()
}

// setNetworkSysctls sets those of the pod's network in place of the runtime, and removes them from sysctls.
func (c *containerRun) setNetworkSysctls(sysctls map[string]string) error {
	network, err := netns.Open(c.pod.NetNS)
	if err != nil {
		return err
	}
	defer network.Close()

	var low, high uint32
	if _, err := fmt.Sscan(sysctls[pingGroups], &low, &high); err == nil {
		sysctls[pingGroups] = fmt.Sprint(c.firstID+min(low, idsPerPod), " ", c.firstID+min(high, idsPerPod-1))
	}

	for name, value := range sysctls {
		if !strings.HasPrefix(name, "net.") {
			continue
		}
		if err := network.Sysctl(name, value); err != nil {
			return err
		}
		delete(sysctls, name)
	}

	return nil
}

// findSourceOfID returns the field that asks for a user or a group, and the words that lead from the field to the ID.
func (c *containerRun) findSourceOfID(id int) (path, verb string) {
	switch s := c.pod.Security; {
	case s.User != nil && *s.User == id:
		return "runAsUser", "is"
	case s.Group != nil && *s.Group == id:
		return "runAsGroup", "is"
	case s.FSGroup != nil && *s.FSGroup == id:
		return "fsGroup", "is"
	case slices.Contains(s.Groups, id):
		return "supplementalGroups", "has"
	}

	return "image", "asks for the user or group"
}
