//go:build unix

package process

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"golang.org/x/sys/unix"
)

// giveDirectories lets the user of a pod write to its directory and its claims.
func giveDirectories(r runner.Running, user *syscall.Credential) error {
	if user == nil {
		return nil
	}

	// A runner.Step may have named any directory of the machine, whose owner stays.
	isNodes := func(dir string) bool {
		return strings.HasPrefix(dir, filepath.Dir(filepath.Dir(cmp.Or(r.PodStateDir, r.StateDir)))+"/")
	}

	err := giveTree(r.Dir, user, isNodes(r.Dir), nil)
	for claim, dir := range r.Volumes {
		if !slices.Contains(r.KeepPermissions, claim) && !isReadOnlyClaim(r, claim) {
			err = errors.Join(err, giveTree(dir, user, isNodes(dir), r.Security.FSGroup))
		}
	}

	if errors.Is(err, fs.ErrPermission) { // the pod may not need them, or have access by other means
		r.Agent.WarnOnce("chown", "the user of a pod does not get its directories", "pod", r.Key(), "error", err)
	} else if err != nil {
		return fmt.Errorf("cluster: giving the pod's directories to user %d: %w", user.Uid, err)
	}

	return nil
}

// giveTree gives a user, if it may, the files that are the node's, as are those of a pod that ran without a user, and
// shares all files with a group if there is one. It takes nothing from another user. The top is changed last, and says
// whether all is done.
func giveTree(dir string, user *syscall.Credential, mayGive bool, group *int) error {
	if !mayGive && group == nil {
		return nil
	}

	top, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer top.Close()

	var stat unix.Stat_t
	if err := unix.Fstat(int(top.Fd()), &stat); err != nil {
		return &fs.PathError{Op: "stat", Path: dir, Err: err}
	}

	g := gift{
		user:     user,
		group:    group,
		takesOwn: mayGive && int(stat.Uid) == os.Geteuid() && stat.Uid != user.Uid,
		top:      &stat,
	}
	if g.changeOf(&stat) == ownershipOf(&stat) {
		return nil
	}

	return g.apply(top)
}

// gift changes files through their descriptors, since another pod may swap a name for a link meanwhile.
type gift struct {
	user     *syscall.Credential
	group    *int
	takesOwn bool
	top      *unix.Stat_t // what is mounted inside is not the claim's
}

type ownership struct {
	user, group int
	mode        uint32
}

func ownershipOf(stat *unix.Stat_t) ownership {
	return ownership{int(stat.Uid), int(stat.Gid), uint32(stat.Mode) & 0o7777} // its type varies
}

func (g gift) changeOf(stat *unix.Stat_t) ownership {
	o := ownershipOf(stat)
	if g.takesOwn && o.user == os.Geteuid() {
		o.user, o.group = int(g.user.Uid), int(g.user.Gid)
	}

	if g.group != nil {
		o.group, o.mode = *g.group, o.mode|0o660
		if stat.Mode&unix.S_IFMT == unix.S_IFDIR {
			o.mode |= 0o110 | unix.S_ISGID
		}
	}

	return o
}

func (g gift) apply(f *os.File) error {
	var stat unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &stat); err != nil || stat.Dev != g.top.Dev {
		return os.NewSyscallError("fstat", err)
	}

	isDir := stat.Mode&unix.S_IFMT == unix.S_IFDIR
	if isDir {
		if err := g.applyWithin(f); err != nil {
			return err
		}
	}

	want := g.changeOf(&stat)
	if want == ownershipOf(&stat) {
		return nil
	}
	if !isDir {
		want.mode &^= unix.S_ISUID | unix.S_ISGID
	}

	return errors.Join(f.Chown(want.user, want.group),
		os.NewSyscallError("fchmod", unix.Fchmod(int(f.Fd()), want.mode)))
}

func (g gift) applyWithin(dir *os.File) error {
	entries, err := dir.ReadDir(0)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		if !entry.IsDir() && !entry.Type().IsRegular() {
			continue
		}

		path := filepath.Join(dir.Name(), entry.Name())
		fd, err := unix.Openat(int(dir.Fd()), entry.Name(),
			unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
		if errors.Is(err, unix.ENOENT) {
			continue
		} else if err != nil {
			return &fs.PathError{Op: "open", Path: path, Err: err}
		}

		f := os.NewFile(uintptr(fd), path)
		if err := errors.Join(g.apply(f), f.Close()); err != nil {
			return err
		}
	}

	return nil
}

// isClosedTo reports whether a user may not pass through a directory. One with an access control list counts as open,
// unless it has the claims of all pods: that list is for the processes that have no mount namespace.
func isClosedTo(user *syscall.Credential, dir string) bool {
	var stat unix.Stat_t
	if user.Uid == 0 || unix.Stat(dir, &stat) != nil {
		return false
	}
	if hasACL(dir) {
		return access.IsShared(dir) && stat.Uid != user.Uid
	}

	switch {
	case stat.Uid == user.Uid:
		return stat.Mode&0o100 == 0
	case stat.Gid == user.Gid || slices.Contains(user.Groups, stat.Gid):
		return stat.Mode&0o010 == 0
	}

	return stat.Mode&0o001 == 0
}

// findClosedParent returns the first directory above path that a user may not pass through, or "".
func findClosedParent(user *syscall.Credential, path string) (closed string) {
	for dir := filepath.Dir(path); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if isClosedTo(user, dir) {
			closed = dir
		}
	}
	return closed
}

// startCommand names the directory that is in a user's way, since the system's error names only the program.
func startCommand(cmd *exec.Cmd) error {
	err := cmd.Start()
	if user := cmd.SysProcAttr.Credential; user != nil && errors.Is(err, fs.ErrPermission) {
		if closed := findClosedParent(user, cmd.Dir); closed != "" {
			return fmt.Errorf("cluster: user %d cannot pass through %s, which needs chmod o+x: %w",
				user.Uid, closed, err)
		}
	}

	if err != nil {
		return fmt.Errorf("cluster: starting a process in %s: %w", cmd.Dir, err)
	}

	return nil
}
