package container

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/cluster/container/internal/assign"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// openDevices leaves m.devices nil for a Runtime without devices.
func (m *linuxMachine) openDevices() (err error) {
	if m.cfg.Devices == nil {
		return nil
	}

	m.devices, err = assign.Open(assign.Config{
		Inventory: m.cfg.Devices,
		Dir:       string(m.dir),
		PodsDir:   m.dir.Pods(),
		Logger:    m.cfg.Logger,
	})
	return err
}

// devicePublisher returns the loop that tells a node of the devices, or nil.
func (m *linuxMachine) devicePublisher(node *cluster.Node) func(context.Context) error {
	if m.devices == nil {
		return nil
	}
	return m.devices.Publisher(offerer{node})
}

// deviceLimits returns the container's limits that are numbers of devices.
func (c *containerRun) deviceLimits() []string {
	if c.devices == nil {
		return nil
	}
	return c.devices.Enforced(c.pod.Pod)
}

// awaitDevices sets b.devices.
func (c *containerRun) awaitDevices(ctx context.Context, b *bundle) (err error) {
	if c.devices == nil {
		return nil
	}

	b.devices, err = c.devices.Grant(ctx, assign.Request{
		PodID:     c.id,
		Pod:       c.whole,
		Container: c.pod.MainName(),
		Waits:     c.pod.Agent.Waits,
	})
	return err
}

// addDevices applies b.devices, but for the variables. It needs the container's user, and precedes joinUsers.
func (c *containerRun) addDevices(b *bundle) error {
	for _, node := range b.devices.Nodes {
		if err := c.addDeviceNode(b, node); err != nil {
			return fmt.Errorf("giving the container the device %s: %w", node.Path, err)
		}
	}

	for _, m := range b.devices.Mounts {
		if err := c.addDeviceMount(b, m); err != nil {
			return fmt.Errorf("giving the container %s for its devices: %w", m.Path, err)
		}
	}

	user := &b.spec.Process.User
	for _, group := range b.devices.Groups {
		if !slices.Contains(user.AdditionalGids, group) {
			user.AdditionalGids = append(user.AdditionalGids, group)
		}
	}

	for _, hook := range b.devices.Hooks {
		b.addHook(hook)
	}

	return nil
}

func (c *containerRun) addDeviceNode(b *bundle, node device.Node) error {
	file, err := describeDevice(node, b.spec.Process.User)
	if err != nil {
		return err
	}

	linux, access := b.spec.Linux, cmp.Or(node.Access, "rw")
	if linux.Resources != nil && !userns.Current().Nested && access != "none" {
		rule := specs.LinuxDeviceCgroup{Allow: true, Type: file.Type, Access: access}
		rule.Major, rule.Minor = &file.Major, &file.Minor
		linux.Resources.Devices = append(linux.Resources.Devices, rule)
	}

	linux.Devices = slices.DeleteFunc(linux.Devices, func(d specs.LinuxDevice) bool { return d.Path == file.Path })
	switch {
	case c.isInVolume(file.Path): // the runtime would make the file there, such as in the machine's /dev
	case userns.Current().Nested: // it cannot make one
		b.bind(cmp.Or(node.HostPath, node.Path), file.Path, "rprivate", "nosuid", "noexec")
	default:
		linux.Devices = append(linux.Devices, file)
	}

	return nil
}

// describeDevice fills in the defaults of a node.
func describeDevice(node device.Node, user specs.User) (specs.LinuxDevice, error) {
	file := specs.LinuxDevice{
		Path:  path.Clean(node.Path),
		Type:  node.Type,
		Major: node.Major,
		Minor: node.Minor,
		UID:   cmp.Or(node.User, &user.UID),
		GID:   cmp.Or(node.Group, &user.GID),
	}

	var stat unix.Stat_t
	source := cmp.Or(node.HostPath, node.Path)
	err := unix.Stat(source, &stat)
	kind := map[uint32]string{unix.S_IFCHR: "c", unix.S_IFBLK: "b"}[stat.Mode&unix.S_IFMT]
	switch {
	case node.Type != "" && kind == "":
		stat.Mode = 0o666
	case node.Type != "":
	case err != nil:
		return file, &fs.PathError{Op: "stat", Path: source, Err: err}
	case kind == "":
		return file, fmt.Errorf("%s is no device on the machine", source)
	default:
		number := uint64(stat.Rdev) //nolint:unconvert // its type varies
		file.Type, file.Major, file.Minor = kind, int64(unix.Major(number)), int64(unix.Minor(number))
	}

	file.FileMode = new(cmp.Or(node.Mode, fs.FileMode(stat.Mode)).Perm())
	return file, nil
}

// isInVolume reports whether one of the container's own mounts is at a path, or above it.
func (c *containerRun) isInVolume(name string) bool {
	return slices.ContainsFunc(c.pod.Mounts, func(m workload.Mount) bool {
		return strings.HasPrefix(name+"/", path.Join("/", m.Path)+"/")
	})
}

func (c *containerRun) addDeviceMount(b *bundle, m device.Mount) error {
	destination := path.Clean(m.Path)
	isAtDestination := func(own workload.Mount) bool { return path.Join("/", own.Path) == destination }
	if slices.ContainsFunc(c.pod.Mounts, isAtDestination) {
		return nil
	}

	mount := specs.Mount{Type: cmp.Or(m.Type, "bind"), Source: m.HostPath, Destination: destination}
	if m.Type == "" {
		// The runtime's refusal would count as a failed run, while the file may yet come.
		if err := unix.Access(m.HostPath, unix.F_OK); err != nil {
			return &fs.PathError{Op: "access", Path: m.HostPath, Err: err}
		}
		if !slices.Contains(m.Options, "bind") && !slices.Contains(m.Options, "rbind") {
			mount.Options = []string{"rbind", "rprivate"}
		}
	}

	mount.Options = append(mount.Options, m.Options...)
	if m.ReadOnly {
		mount.Options = append(mount.Options, accessOption(true))
	}

	b.spec.Mounts = slices.DeleteFunc(b.spec.Mounts, func(other specs.Mount) bool {
		return other.Destination == destination
	})
	b.spec.Mounts = append(b.spec.Mounts, mount)
	return nil
}

func (b *bundle) addHook(h device.Hook) {
	if b.spec.Hooks == nil {
		b.spec.Hooks = &specs.Hooks{}
	}

	hook := specs.Hook{Path: h.Path, Args: h.Args, Env: h.Env}
	if h.Timeout > 0 {
		hook.Timeout = new(int((h.Timeout-1)/time.Second + 1))
	}

	hooks := b.spec.Hooks
	stage := map[string]*[]specs.Hook{
		"prestart":        &hooks.Prestart, //nolint:staticcheck // CDI files still name it
		"createRuntime":   &hooks.CreateRuntime,
		"createContainer": &hooks.CreateContainer,
		"startContainer":  &hooks.StartContainer,
		"poststart":       &hooks.Poststart,
		"poststop":        &hooks.Poststop,
	}[h.Stage] // the edits are valid
	*stage = append(*stage, hook)
}

// offerer is an assign.Node.
type offerer struct{ *cluster.Node }

func (o offerer) SetWithheld(resource string, amount int64) error {
	return o.Internals().SetWithheld(resource, amount)
}
