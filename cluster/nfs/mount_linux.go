package nfs

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/nfsoptions"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/statfs"
	"golang.org/x/sys/unix"
)

// maxValue is the most that fsconfig takes.
const maxValue = 255

// checkClient says why this process can mount no NFS volume at all.
func checkClient() error {
	fd, err := unix.Fsopen("nfs", unix.FSOPEN_CLOEXEC)
	switch {
	case errors.Is(err, unix.ENODEV):
		return errors.New("its kernel has no NFS client")
	case errors.Is(err, unix.EPERM):
		return errNotRoot
	case err != nil:
		return os.NewSyscallError("fsopen", err)
	}
	unix.Close(fd)

	// The root of a user namespace gets this far, but no further.
	if ids, err := os.ReadFile("/proc/self/uid_map"); err == nil && !strings.Contains(string(ids), "4294967295") {
		return errNotRoot
	}

	return nil
}

var errNotRoot = errors.New("its program is not the machine's root")

// open returns a mount that is attached nowhere. The call may hang.
func (s source) open() (detached *os.File, err error) {
	if s.netNS == "" {
		return s.openNewestVersion()
	}

	ns, err := netns.Open(s.netNS)
	if err != nil {
		return nil, err
	}
	defer ns.Close()

	err = ns.Do(func() (err error) {
		detached, err = s.openNewestVersion()
		return err
	})

	return detached, err
}

// openNewestVersion negotiates the version, which the kernel leaves to its caller.
func (s source) openNewestVersion() (*os.File, error) {
	versions := []string{s.options.Version}
	switch _, hasMinor := s.options.Find("minorversion"); {
	case hasMinor:
		versions = []string{"4"}
	case s.options.Version == "4" || s.options.Version == "" && s.lacksVersion3:
		versions = []string{"4.2", "4.1", "4.0"}
	case s.options.Version == "":
		versions = []string{"4.2", "4.1", "4.0", "3"}
	}

	var refusal error // of the path, by a version that the server speaks
	for i, version := range versions {
		if refusal != nil && version != "3" {
			continue
		}

		detached, err := s.openVersion(version)
		switch {
		case err == nil:
			return detached, nil
		case i == len(versions)-1:
			return nil, cmp.Or(refusal, err)
		case errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EPERM): // a server may export it only by version 3
			refusal = err
		case !errors.Is(err, unix.EPROTONOSUPPORT) && !errors.Is(err, unix.EINVAL):
			return nil, err
		}
	}

	return nil, refusal
}

func (s source) openVersion(version string) (*os.File, error) {
	options, err := s.listOptions(version)
	if err != nil {
		return nil, err
	}

	fd, err := unix.Fsopen("nfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("fsopen", err)
	}
	defer unix.Close(fd)

	for _, option := range options {
		if option.Value == "" {
			err = unix.FsconfigSetFlag(fd, option.Name)
		} else {
			err = unix.FsconfigSetString(fd, option.Name, option.Value)
		}
		if err != nil {
			return nil, fmt.Errorf("the option %s: %w", option.Name, explain(fd, err))
		}
	}

	if err := unix.FsconfigCreate(fd); err != nil {
		return nil, explain(fd, err)
	}

	// Whoever may create a pod chooses the server, and so the owners and modes of its files.
	attributes := unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV
	if s.options.ReadOnly {
		attributes |= unix.MOUNT_ATTR_RDONLY
	}
	if s.options.NoExec {
		attributes |= unix.MOUNT_ATTR_NOEXEC
	}

	mount, err := unix.Fsmount(fd, unix.FSMOUNT_CLOEXEC, attributes)
	if err != nil {
		return nil, os.NewSyscallError("fsmount", err)
	}

	return os.NewFile(uintptr(mount), "nfs"), nil
}

func (s source) listOptions(version string) ([]nfsoptions.Option, error) {
	host := s.addr.String()
	if s.addr.Is6() {
		host = "[" + host + "]"
	}
	if flavor, _ := s.options.Find("sec"); strings.Contains(flavor, "krb") && !strings.Contains(s.server, ":") {
		host = s.server // Kerberos knows a server by its name
	}

	device := host + ":" + s.path
	if len(device) > maxValue {
		return nil, fmt.Errorf("the address and the path have more than %d bytes together", maxValue)
	}

	options := slices.Concat([]nfsoptions.Option{
		{Name: "source", Value: device},
		{Name: "addr", Value: s.addr.String()},
		{Name: "vers", Value: version},
		{Name: "nosharecache"},
	}, s.options.Client)

	// On the superblock, so that no container's runtime can mount it for writing.
	if s.options.ReadOnly {
		options = append(options, nfsoptions.Option{Name: "ro"})
	}

	return options, nil
}

// explain adds the usual meaning of an error, or else the kernel's own words.
func explain(fd int, err error) error {
	switch {
	case errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM):
		return fmt.Errorf("the server does not export it to this node: %w", err)
	case errors.Is(err, unix.ENOENT):
		return fmt.Errorf("the server exports no such path: %w", err)
	}

	message := make([]byte, 512)
	if n, _ := unix.Read(fd, message); n > 2 { // after a letter for its level
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(string(message[2:n])))
	}

	return err
}

func attach(detached *os.File, target string) error {
	err := unix.MoveMount(int(detached.Fd()), "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH)
	return os.NewSyscallError("move_mount", err)
}

// isMountPoint asks no server. A path that does not exist is none.
func isMountPoint(path string) (bool, error) {
	var stat unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW|unix.AT_STATX_DONT_SYNC, 0, &stat)
	switch {
	case errors.Is(err, unix.ENOENT):
		return false, nil
	case errors.Is(err, unix.ESTALE):
		return true, nil
	case err != nil:
		return false, &fs.PathError{Op: "statx", Path: path, Err: err}
	}

	return stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0, nil
}

// askServer returns when the server of a mount has answered a request, whatever the answer.
func askServer(target string) {
	_, _ = statfs.OfPath(target)
}

// abortRequests fails the requests that a mount waits for. A forced unmount does that before it finds the mount busy.
func abortRequests(target string) error {
	fd, err := unix.Open(target, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}

	// If another has detached the mount meanwhile, this is its last reference, and closing waits for the server.
	defer func() { go unix.Close(fd) }()

	if err := unix.Unmount(target, unix.MNT_FORCE|unix.UMOUNT_NOFOLLOW); !errors.Is(err, unix.EBUSY) {
		return err
	}

	return nil
}

// detach takes a mount out of reach at once. A path that is not mounted is no error.
func detach(target string) error {
	if mounted, err := isMountPoint(target); !mounted {
		return err
	}

	err := unix.Unmount(target, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
	if err != nil && !errors.Is(err, unix.EINVAL) {
		return &fs.PathError{Op: "umount", Path: target, Err: err}
	}

	return nil
}
