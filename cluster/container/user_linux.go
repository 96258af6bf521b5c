package container

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/copier"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/statfs"
	"github.com/moby/sys/user"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
)

const (
	maxAccountFile = 4 << 20
	moreIDsAdvice  = "the node's program runs as an ordinary user, who needs ranges in /etc/subuid and /etc/subgid, and newuidmap (package uidmap)"
)

// maxAccountEntries bounds the lines and the members of groups in files that a container may have written. The parser
// takes about 100 bytes of the node's memory for a line, however short.
const maxAccountEntries = 50_000

// findUser follows Kubernetes: the pod's user replaces the image's with its group, and the image's files tell the
// groups and the home.
func (c *containerRun) findUser(img image.Image) (u specs.User, home string, err error) {
	passwd, groups, err := c.readAccounts(c.layersBelowSave(img), img.UserXattr)
	if err != nil {
		return u, "", fmt.Errorf("reading the users of %s: %w", c.pod.Image, err)
	}

	account, err := lookUpAccount(img.User, c.pod.Security, passwd, groups)
	if err != nil {
		cause := fmt.Errorf("the user of %s: %w", c.pod.Image, err)
		return u, "", &runner.PodError{Reason: "CreateContainerError", Err: cause}
	}

	u, err = chooseIDs(c.pod.Pod, account)
	if err != nil {
		return u, "", err
	}

	if u.UID == 0 && c.pod.Security.NonRoot {
		err = c.declareGuards(false)
	}

	return u, account.Home, err
}

// resolveUser returns the IDs within the container, and the home, of the User of a session's call. For "" it returns
// the container's own user, and no home. root is the container's root; with nil, names are those of the image.
func (t *target) resolveUser(root *os.File, who string) (u specs.User, home string, err error) {
	if who == "" {
		own, _, err := t.readProcess()
		return own.User, "", err
	}

	passwd, groups, err := t.readPresentAccounts(root)
	if err != nil {
		return u, "", userError(who, err)
	}

	entries := bytes.Count(passwd, []byte("\n")) + bytes.Count(groups, []byte("\n")) + bytes.Count(groups, []byte(","))
	if entries > maxAccountEntries {
		return u, "", userError(who, fmt.Errorf("/etc/passwd and /etc/group have over %d entries", maxAccountEntries))
	}

	account, err := lookUpAccount(who, workload.Security{}, passwd, groups)
	if err != nil {
		return u, "", userError(who, err)
	}
	if account.Uid == 0 && t.pod.Security.NonRoot {
		return u, "", userError(who, errors.New("that is root, and the container has "+workload.GuardNonRoot))
	}

	u, err = chooseIDs(t.pod.Pod, account)
	if err != nil {
		return u, "", userError(who, err)
	}

	return u, account.Home, nil
}

func userError(who string, cause error) error {
	return &clusterparts.FieldError{Object: "Session", Path: "User", Reason: fmt.Sprintf("is %q: %v", who, cause)}
}

func (t *target) readPresentAccounts(root *os.File) (passwd, groups []byte, err error) {
	if root != nil {
		return readAccountsIn(root)
	}

	plan, found := keeper.ReadPlan(t.dir.Run(t.ref))
	if !found {
		return nil, nil, errNotRunning
	}

	return t.readAccounts(plan.Layers, plan.UserXattrs)
}

// lookUpAccount finds the user that the pod names, or else the image, in the image's files.
func lookUpAccount(imageUser string, s workload.Security, passwd, groups []byte) (*user.ExecUser, error) {
	lookUp := func(who string) (*user.ExecUser, error) {
		return user.GetExecUser(who, &user.ExecUser{Home: "/"}, bytes.NewReader(passwd), bytes.NewReader(groups))
	}

	name, group, _ := strings.Cut(imageUser, ":")
	if s.User != nil {
		name = strconv.Itoa(*s.User)
		group = ""
	}

	// Without the group, so that the user keeps its further groups.
	account, err := lookUp(name)
	if err != nil {
		return nil, err
	}

	switch {
	case s.Group != nil:
		account.Gid = *s.Group
	case group != "":
		withGroup, err := lookUp(name + ":" + group)
		if err != nil {
			return nil, err
		}
		account.Gid = withGroup.Gid
	}

	return account, nil
}

// chooseIDs adds the pod's groups to those of an account, and checks that the node can give them to a process.
func chooseIDs(pod workload.Pod, account *user.ExecUser) (u specs.User, err error) {
	if slices.Contains(pod.Security.Other, workload.GuardStrictGroups) {
		account.Sgids = nil
	}

	asked := slices.Clone(pod.Security.Groups)
	if group := pod.Security.FSGroup; group != nil {
		asked = append(asked, *group)
	}

	groups := slices.Concat([]int{account.Gid}, account.Sgids, asked)
	for _, id := range append(groups, account.Uid) {
		if id < 0 || id > 1<<31-1 { // it could wrap around to root
			return u, fmt.Errorf("the user of %s: the ID %d is out of range", pod.Image, id)
		}
	}

	ids := userns.Current()
	if !ids.HasUser(account.Uid) || !ids.HasGroup(account.Gid) {
		return u, fmt.Errorf("there is no user %d:%d here: %s", account.Uid, account.Gid, moreIDsAdvice)
	}

	canJoin := func(group int) bool { return ids.MaySetGroups && ids.HasGroup(group) }
	for _, id := range asked { // those of the image are left out instead: root is in a dozen that it never needs
		if id != account.Gid && !canJoin(id) {
			return u, fmt.Errorf("there is no group %d here: %s", id, moreIDsAdvice)
		}
	}

	u = specs.User{UID: uint32(account.Uid), GID: uint32(account.Gid)}
	slices.Sort(groups)
	for _, id := range slices.Compact(groups) {
		if canJoin(id) {
			u.AdditionalGids = append(u.AdditionalGids, uint32(id))
		}
	}

	return u, nil
}

// readAccounts returns the image's /etc/passwd and /etc/group as a container would see them.
func (m *linuxMachine) readAccounts(layers []string, userXattrs bool) (passwd, groups []byte, err error) {
	empty := m.dir.Pods() + ".empty" // a stack that is only read needs two layers
	if err := os.MkdirAll(empty, 0o755); err != nil {
		return nil, nil, err
	}

	stack := overlay.Stack{Layers: append(slices.Clip(layers), empty), UserXattrs: userXattrs}
	err = stack.With(empty, func() error {
		root, err := os.Open(empty)
		if err != nil {
			return err
		}
		defer root.Close()

		passwd, groups, err = readAccountsIn(root)
		return err
	})

	return passwd, groups, err
}

func readAccountsIn(root *os.File) (passwd, groups []byte, err error) {
	passwd, err = readInRoot(root, "/etc/passwd")
	if err != nil {
		return nil, nil, err
	}

	groups, err = readInRoot(root, "/etc/group")
	return passwd, groups, err
}

// readInRoot returns nothing for a missing file. It opens no device, pipe or file of the kernel, whatever a running
// container does to the path meanwhile.
func readInRoot(root *os.File, path string) ([]byte, error) {
	place, err := keeper.OpenAt(root, path, unix.O_PATH, unix.RESOLVE_IN_ROOT)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	defer place.Close()

	if info, err := place.Stat(); err != nil || !info.Mode().IsRegular() || info.Size() > maxAccountFile {
		return nil, fmt.Errorf("%s is no regular file of at most 4 MiB", path)
	}

	system, err := statfs.OfFile(place)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if copier.IsKernelFileSystem(system) {
		return nil, fmt.Errorf("%s is a file of the kernel", path)
	}

	// Without O_NONBLOCK, a lease on the file would hold up the call.
	f, err := os.OpenFile(fmt.Sprint("/proc/self/fd/", place.Fd()), os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	defer f.Close()

	return io.ReadAll(io.LimitReader(f, maxAccountFile))
}
