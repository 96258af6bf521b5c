//go:build unix

package process

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

// admitUser lets the user of cmd through the directories that the node has closed above the pod's own.
func admitUser(cmd *exec.Cmd, r runner.Running) error {
	podDir := cmp.Or(r.PodStateDir, r.StateDir)
	nodeDir := filepath.Dir(filepath.Dir(podDir))

	var users []access.User
	if user := hostUser(cmd); user.UID != uint32(os.Geteuid()) {
		users = append(users, user)
	}

	var errs []error
	closed := []string{podDir}
	for _, dir := range slices.Concat(slices.Collect(maps.Values(r.Volumes)), madeVolumes(r)) {
		if secrets := filepath.Dir(filepath.Dir(dir)); strings.HasPrefix(secrets, "/dev/shm/clusterparts-") {
			closed = append(closed, secrets)
		}

		switch top, entry := access.SplitPath(nodeDir, dir); {
		case access.IsShared(top):
			errs = append(errs, admitToEntry(top, entry, users, mayReveal(cmd)))
		case filepath.Base(top) == access.NFSDir:
			closed = append(closed, entry)
		}
	}

	for _, dir := range closed {
		for _, user := range users {
			errs = append(errs, access.Admit(dir, user))
		}
	}

	// With a mount namespace the pod gets by without. Otherwise its start names the directory.
	errs = slices.DeleteFunc(errs, func(err error) bool { return errors.Is(err, fs.ErrPermission) })
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("cluster: admitting the pod's user to its directories: %w", err)
	}

	return nil
}

// admitToEntry is for a claim in a directory that has those of other pods too. users is empty for the node's own user.
func admitToEntry(shared, entry string, users []access.User, isRevealed bool) error {
	if len(users) > 0 && !isRevealed {
		// A node that may mount may have containers, whose users rely on the modes of their claims.
		if !mayMount() {
			if err := access.CloseEntries(shared, map[string][]access.User{entry: users}); err != nil {
				return err
			}
		}
		if err := access.Admit(shared, users[0]); err != nil {
			return err
		}
	}

	// The entry needs closing only while the users of other pods pass by. It may be closed from such a time.
	if access.AdmitsAnybody(shared) || hasACL(entry) {
		return access.CloseEntry(entry, users...)
	}
	return nil
}

// madeVolumes returns the directories of the volumes that the node has made for the pod.
func madeVolumes(r runner.Running) (dirs []string) {
	for _, v := range r.Pod.Volumes {
		if dir := r.VolumeDirs[v.Name]; dir != "" && v.HostPath == "" {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// ownUser returns the user that cmd has in its own user namespace.
func ownUser(cmd *exec.Cmd) access.User {
	if c := cmd.SysProcAttr.Credential; c != nil {
		return access.User{UID: c.Uid, GID: c.Gid}
	}
	return access.User{UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())}
}

// mayReveal reports whether cmd can get a mount namespace that shows it the pod's directories.
func mayReveal(cmd *exec.Cmd) bool {
	return machineUser(cmd) != nil && cmd.SysProcAttr.Chroot == "" && mayMount()
}
