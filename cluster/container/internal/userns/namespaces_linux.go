package userns

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// Size is how many users, and how many groups, a pod's namespace has.
const Size = 1 << 16

var cloneFlags = map[string]uintptr{"net": unix.CLONE_NEWNET, "ipc": unix.CLONE_NEWIPC, "uts": unix.CLONE_NEWUTS}

// Namespaces are open namespaces, by their names in /proc/PID/ns. A namespace lasts while it is open or in use, and so
// does the user namespace that owns it.
type Namespaces map[string]*os.File

// Close closes them all.
func (n Namespaces) Close() {
	for _, f := range n {
		f.Close()
	}
}

// New returns a new user namespace, "user", whose IDs from 0 are the machine's from first. It also returns a new
// namespace of each kind in owned ("net", "ipc" or "uts"), in which the root of that user namespace has its
// capabilities.
func New(first uint32, owned ...string) (Namespaces, error) {
	return open(nil, first, owned)
}

// Extend is [New] for a user namespace that exists. It fails unless that namespace has the IDs from first.
func Extend(user *os.File, first uint32, owned ...string) (Namespaces, error) {
	return open(user, first, owned)
}

func open(user *os.File, first uint32, owned []string) (Namespaces, error) {
	var flags uintptr
	for _, kind := range owned {
		flags |= cloneFlags[kind]
	}

	v, err := startVisitor(user, first, flags)
	if err != nil {
		return nil, err
	}
	defer v.end()

	if user == nil {
		err = writeMaps(v.pid, first)
	} else {
		err = checkMaps(v.pid, first)
	}
	if err != nil {
		return nil, err
	}

	// Only now, since the kernel gives a new namespace's files in /proc and /sys to the root that is mapped by then.
	if err := v.unshare(); err != nil {
		return nil, err
	}

	opened := Namespaces{}
	for _, kind := range slices.Concat([]string{"user"}, owned) {
		opened[kind], err = os.Open(procfs.Path(v.pid, "ns/"+kind))
		if err != nil {
			opened.Close()
			return nil, err
		}
	}

	return opened, nil
}

var mapFiles = []string{"uid_map", "gid_map"}

func formatMap(first uint32) string { return fmt.Sprint("0 ", first, " ", Size) }

func writeMaps(pid int, first uint32) error {
	for _, name := range mapFiles {
		if err := os.WriteFile(procfs.Path(pid, name), []byte(formatMap(first)), 0); err != nil {
			return fmt.Errorf("mapping the IDs from %d: %w", first, err)
		}
	}
	return nil
}

func checkMaps(pid int, first uint32) error {
	for _, name := range mapFiles {
		text, err := os.ReadFile(procfs.Path(pid, name))
		if err != nil {
			return err
		}

		if found := strings.Join(strings.Fields(string(text)), " "); found != formatMap(first) {
			return fmt.Errorf("the user namespace has the %s %q, and not %q", name, found, formatMap(first))
		}
	}

	return nil
}

// OwnerOf returns the user namespace that owns a namespace, or nil if that is this process's own or lies outside it.
func OwnerOf(namespace *os.File) (*os.File, error) {
	fd, err := unix.IoctlRetInt(int(namespace.Fd()), unix.NS_GET_USERNS)
	if errors.Is(err, unix.EPERM) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("finding the owner of a namespace: %w", err)
	}

	owner := os.NewFile(uintptr(fd), "user")
	if IsOf(owner, os.Getpid()) {
		return nil, owner.Close()
	}

	return owner, nil
}

// IsOf reports whether a process is in that user namespace.
func IsOf(user *os.File, pid int) bool {
	wanted, err := user.Stat()
	found, otherErr := os.Stat(procfs.Path(pid, "ns/user"))
	return err == nil && otherErr == nil && os.SameFile(wanted, found)
}
