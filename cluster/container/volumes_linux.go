package container

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
	"github.com/clusterparts/clusterparts/cluster/internal/host/remotefs"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
)

func isEmptyDir(v workload.Volume) bool {
	return v.Claim == "" && v.HostPath == "" && len(v.Files) == 0 && v.Other == "" && v.Image == "" &&
		v.NFS == nil && v.Ephemeral == nil
}

func (c *containerRun) isReadOnly(v workload.Volume) bool {
	names := c.pod.Security.ReadOnlyClaims
	return len(v.Files) > 0 || v.Image != "" || v.NFS != nil && v.NFS.ReadOnly || v.Claim != "" &&
		(slices.Contains(names, v.Claim) || slices.Contains(names, strings.TrimSuffix(v.Claim, "-"+c.pod.Name)))
}

// awaitVolumes keeps a mount that hangs from the keeper, which could not give the start up. The node has checked the
// hostPaths only before the pod's first container, and leniently if the pod may have been running.
func (c *containerRun) awaitVolumes(ctx context.Context) error {
	for _, m := range c.pod.Mounts {
		v, _ := c.pod.Volume(m.Volume)
		dir := c.pod.VolumeDir(m.Volume)
		if dir == "" || v.HostPath == "" && v.Claim == "" && v.CSI == nil {
			continue
		}

		slow := time.AfterFunc(time.Second, func() {
			c.pod.Agent.Waits("it waits for the mount of volume " + m.Volume)
		})

		var err error
		if dir == v.HostPath {
			err = podfiles.AwaitHostPath(ctx, v)
		} else {
			err = remotefs.AwaitFUSE(ctx, dir)
		}
		slow.Stop()

		if err != nil {
			return fmt.Errorf("volume %s: %w", m.Volume, err)
		}
	}

	return nil
}

func (c *containerRun) addVolumes(b *bundle) (err error) {
	systemMounts := slices.Clone(b.spec.Mounts)
	for i, m := range c.pod.Mounts {
		field := fmt.Sprintf("mounts[%d].", i)
		v, found := c.pod.Volume(m.Volume)
		source := keeper.Source{
			Name:    m.Volume,
			SubPath: m.SubPath,
			Create:  true,
			Shared:  m.Propagation == "Bidirectional",
		}

		switch dir := c.pod.VolumeDir(m.Volume); {
		case !found:
			return c.podError(field+"volume", "is %q, which the pod does not have", m.Volume)
		case v.Image != "":
			source.Image = new(keeper.Image) // fillImageVolumes gives it its layers
		case v.Other != "" && v.NFS == nil:
			return c.podError(field+"volume", "is %q, of the kind %s, which this node does not provide",
				m.Volume, v.Other)
		case isEmptyDir(v) && v.Memory:
			source.Tmpfs = c.tmpfsOptions(v)
		case dir == "":
			return c.fieldError(field+"volume", "is %q, for which this node has no directory", m.Volume)
		default:
			source.Path, err = filepath.Abs(dir)
			if err != nil {
				return fmt.Errorf("finding the directory of volume %s: %w", m.Volume, err)
			}
		}

		if path.Join("/", m.Path) == "/" {
			return c.podError(field+"path", "is %q; must be below the root", m.Path)
		}
		if m.SubPath != "" && !filepath.IsLocal(m.SubPath) {
			return c.podError(field+"subPath", "is %q; must stay within the volume", m.SubPath)
		}
		if len(v.Files) > 0 {
			source.SubPath = locateKey(source.Path, m.SubPath)
		}

		propagation, obstacle := c.choosePropagation(m, v, source.Path)
		if obstacle != "" {
			return c.fieldError(field+"propagation", "is %q, but %s", m.Propagation, obstacle)
		}

		if root := &b.spec.Linux.RootfsPropagation; propagation != "rprivate" && *root != "rshared" {
			*root = propagation
		}

		if source.Shared {
			b.dropSystemMountsBelow(m.Path, systemMounts)
		}

		source.ReadOnly = m.ReadOnly || c.isReadOnly(v)
		b.bindSource(source, m.Path, propagation, accessOption(source.ReadOnly))
	}

	return nil
}

// dropSystemMountsBelow is for a volume whose mounts reach the machine. In a driver's /dev, the container's own
// /dev/pts and /dev/shm would hide those of the machine from all its programs.
func (b *bundle) dropSystemMountsBelow(dir string, systemMounts []specs.Mount) {
	b.spec.Mounts = slices.DeleteFunc(b.spec.Mounts, func(m specs.Mount) bool {
		isSame := func(other specs.Mount) bool { return other.Destination == m.Destination && other.Source == m.Source }
		return strings.HasPrefix(m.Destination, path.Join("/", dir)+"/") && slices.ContainsFunc(systemMounts, isSame)
	})
}

func (c *containerRun) tmpfsOptions(v workload.Volume) string {
	options := "mode=1777"
	if group := c.pod.Security.FSGroup; group != nil {
		options = fmt.Sprint("mode=3777,gid=", *group)
	}
	if size := c.memoryVolumeSize(c.whole, v); size > 0 {
		options += fmt.Sprint(",size=", size)
	}
	return options
}

func (c *containerRun) choosePropagation(m workload.Mount, v workload.Volume, dir string) (option, obstacle string) {
	switch m.Propagation {
	case "", "None":
		return "rprivate", ""
	case "HostToContainer":
		if v.HostPath == "" { // the machine mounts nothing there
			return "rprivate", ""
		}
		if mount := findHostMount(dir); !mount.IsShared && !mount.HasMaster {
			return "", v.HostPath + " is on a private mount; see mount --make-rshared"
		}
		return "rslave", ""
	case "Bidirectional":
		switch {
		case !c.pod.Security.Privileged:
			return "", "the container is not privileged"
		case v.HostPath == "" || userns.Current().Nested:
			return "", "that needs a hostPath, and a node that is root"
		case !findHostMount(dir).IsShared:
			return "", v.HostPath + " is not on a shared mount; see mount --make-rshared"
		}
		return "rshared", ""
	}

	return "", "it must be HostToContainer or Bidirectional"
}

// findHostMount returns the mount that has a file, or the zero value.
func findHostMount(file string) mountinfo.Mount {
	mounts, _ := mountinfo.ReadOwn() // then nothing is known to be shared
	return mountTable(mounts).findMountOf(file)
}

// openVolumes lets the container's user write to its claims and empty volumes. That is done once for each while the pod
// is here.
func (c *containerRun) openVolumes(ctx context.Context) error {
	for _, m := range c.pod.Mounts {
		v, _ := c.pod.Volume(m.Volume)
		wanted := v.Claim != "" && !slices.Contains(c.pod.KeepPermissions, v.Claim) || isEmptyDir(v) && !v.Memory
		if !wanted || c.isReadOnly(v) {
			continue
		}

		mark := filepath.Join(c.dir.Pod(c.id), "opened-"+filepath.Base(m.Volume))
		if _, err := os.Lstat(mark); err == nil {
			continue
		}

		err := remotefs.Call(ctx, c.pod.VolumeDir(m.Volume), func() error { return c.openVolume(ctx, m.Volume) })
		if errors.Is(err, fs.ErrPermission) || errors.Is(err, unix.EROFS) || errors.Is(err, errors.ErrUnsupported) {
			// Read-only volumes, and many of a file server, have the permissions that they have.
			c.pod.Logger.Warn("the permissions of a volume cannot be set",
				"pod", c.pod.Key(), "volume", m.Volume, "error", err)
		} else if err != nil {
			return fmt.Errorf("setting the permissions of volume %s: %w", m.Volume, err)
		}

		if err := os.WriteFile(mark, nil, 0o600); err != nil {
			return fmt.Errorf("recording that the permissions of volume %s are set: %w", m.Volume, err)
		}
	}

	return nil
}

func (c *containerRun) openVolume(ctx context.Context, name string) error {
	top, err := os.Open(c.pod.VolumeDir(name))
	if err != nil {
		return err
	}
	defer top.Close()

	var stat unix.Stat_t
	if err := unix.Fstat(int(top.Fd()), &stat); err != nil {
		return &fs.PathError{Op: "stat", Path: top.Name(), Err: err}
	}

	// As in Kubernetes, a volume that nobody has used yet is open to every user.
	if names, err := top.Readdirnames(2); stat.Uid == 0 &&
		(errors.Is(err, io.EOF) || slices.Equal(names, []string{"lost+found"})) {
		if err := unix.Fchmod(int(top.Fd()), stat.Mode&0o7000|0o777); err != nil {
			return &fs.PathError{Op: "chmod", Path: top.Name(), Err: err}
		}
	}

	group := c.pod.Security.FSGroup
	if group == nil || c.pod.Security.FSGroupAtRoot && int(stat.Gid) == *group && sharedMode(stat.Mode) == stat.Mode {
		return nil
	}

	report, count := c.progress(), 0
	return shareTree(top, ".", *group, func() error {
		count++
		if count%1000 == 0 {
			report("giving volume %s to group %d: %d files so far", name, *group, count)
		}
		return context.Cause(ctx)
	})
}

func sharedMode(mode uint32) uint32 {
	if mode&unix.S_IFMT == unix.S_IFDIR {
		return mode | unix.S_ISGID | 0o770
	}
	return mode | 0o660
}

// shareTree gives a group what differs, and a directory after its content, so that the top says whether all is done. It
// goes by descriptors, since another pod may swap a name for a link meanwhile, and stays out of mounts.
func shareTree(parent *os.File, name string, group int, next func() error) error {
	if err := next(); err != nil {
		return err
	}

	f, err := keeper.OpenAt(parent, name, unix.O_PATH|unix.O_NOFOLLOW, unix.RESOLVE_BENEATH|unix.RESOLVE_NO_XDEV)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EXDEV) {
		return nil
	} else if err != nil {
		return &fs.PathError{Op: "open", Path: name, Err: err}
	}
	defer f.Close()

	var stat unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &stat); err != nil {
		return &fs.PathError{Op: "stat", Path: name, Err: err}
	}

	self := fmt.Sprint("/proc/self/fd/", f.Fd())
	switch stat.Mode & unix.S_IFMT {
	case unix.S_IFLNK, unix.S_IFCHR, unix.S_IFBLK:
		return nil
	case unix.S_IFDIR:
		if err := shareContent(self, group, next); err != nil {
			return err
		}
	}

	if int(stat.Gid) == group && sharedMode(stat.Mode) == stat.Mode {
		return nil
	}

	mode := sharedMode(stat.Mode) & 0o7777
	if stat.Mode&unix.S_IFMT != unix.S_IFDIR { // whoever may write to a program must not run it as its owner
		mode &^= unix.S_ISUID | unix.S_ISGID
	}

	if err := errors.Join(unix.Chown(self, -1, group), unix.Chmod(self, mode)); err != nil {
		return &fs.PathError{Op: "chown", Path: name, Err: err}
	}

	return nil
}

func shareContent(path string, group int, next func() error) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()

	for {
		names, err := dir.Readdirnames(256)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}

		for _, name := range names {
			if err := shareTree(dir, name, group, next); err != nil {
				return err
			}
		}
	}
}
