package container

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/copier"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// maxCopies is how many calls for files a container has at a time. Each is a process that mostly the node pays for. A
// further call does not wait, since the others may be waiting for what it would read or write.
const maxCopies = 32

// openFileSystem returns the container's root with all its mounts. Under a runtime whose first process is a sandbox
// other than gVisor, the error is errors.ErrUnsupported.
func (t *target) openFileSystem() (keeper.Root, error) {
	if t.session.Err() != nil {
		return keeper.Root{}, errNotRunning
	}
	return t.keeper.OpenRoot(t.ref)
}

// openRoot is openFileSystem for a short look. It returns an O_PATH descriptor.
func (t *target) openRoot() (*os.File, error) {
	root, err := t.openFileSystem()
	root.MountNS.Close()
	return root.Dir, err
}

func (t *target) writeFile(ctx context.Context, path string, content io.Reader, opts session.WriteOptions) error {
	return t.copyFiles(ctx, opts.User, func(ctx context.Context, root keeper.Root, q copier.Request) error {
		q.Path, q.Mode, q.MaxBytes = path, opts.Mode, opts.MaxBytes
		return copier.Write(ctx, root, q, content)
	})
}

func (t *target) readFile(ctx context.Context, path string, to io.Writer, opts session.ReadOptions) error {
	return t.copyFiles(ctx, opts.User, func(ctx context.Context, root keeper.Root, q copier.Request) error {
		q.Path, q.MaxBytes = path, opts.MaxBytes
		return copier.Read(ctx, root, q, to)
	})
}

func (t *target) copyIn(ctx context.Context, dir string, archive io.Reader, opts session.WriteOptions) error {
	return t.copyFiles(ctx, opts.User, func(ctx context.Context, root keeper.Root, q copier.Request) error {
		q.Path, q.Archive, q.MaxBytes = dir, true, opts.MaxBytes
		return copier.Write(ctx, root, q, archive)
	})
}

func (t *target) copyOut(ctx context.Context, path string, to io.Writer, opts session.ReadOptions) error {
	return t.copyFiles(ctx, opts.User, func(ctx context.Context, root keeper.Root, q copier.Request) error {
		q.Path, q.Archive, q.MaxBytes = path, true, opts.MaxBytes
		return copier.Read(ctx, root, q, to)
	})
}

// copyFiles gives call the container's root, and a request with the rights of a user.
func (t *target) copyFiles(
	ctx context.Context, user string, call func(context.Context, keeper.Root, copier.Request) error,
) error {
	copies := t.copies.Add(1)
	defer t.copies.Add(-1)
	if copies > maxCopies {
		return fmt.Errorf("container: it has %d calls for files already: %w", maxCopies, session.ErrLimit)
	}

	root, err := t.openFileSystem()
	if err != nil {
		return err
	}
	defer root.Close()

	plan, found := keeper.ReadPlan(t.dir.Run(t.ref))
	if !found {
		return errNotRunning
	}

	var q copier.Request
	q.Rights, err = t.findRights(plan, root.Dir, user)
	if err != nil {
		return err
	}

	if plan.HasGVisorFlags() {
		q.Covered = gVisorsOwnDirs
	}
	if pod := t.podCgroup(t.ref.Pod); pod.Exists() && slices.Contains(pod.Controllers(), "memory") {
		q.Cgroup = t.copierCgroup(t.ref.Pod)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(t.session, func() { cancel(errNotRunning) })()

	return call(ctx, root, q)
}

// copierCgroup lies beside the cgroups of a pod's containers, which may be frozen.
func (m *linuxMachine) copierCgroup(id string) cgroup.Path {
	return m.podCgroup(id).Child(id + "-copier")
}

// awaitCopiers gives the copiers in a pod's cgroup time to take their writes back, before they are killed with it.
func (m *linuxMachine) awaitCopiers(ctx context.Context, id string) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()

	for len(m.copierCgroup(id).PIDs()) > 0 && ctx.Err() == nil {
		retry.Sleep(ctx, 5*time.Millisecond)
	}
}

// findRights returns those that a command of the user would have.
func (t *target) findRights(plan keeper.Plan, root *os.File, who string) (r copier.Rights, _ error) {
	user, _, err := t.resolveUser(root, who)
	if err != nil {
		return r, err
	}

	own, _, err := t.readProcess()
	if err != nil {
		return r, err
	}
	if user.UID == 0 && own.Capabilities != nil { // another user loses them when its program begins
		r.Capabilities = own.Capabilities.Effective
	}

	var ids []int
	for _, id := range append([]uint32{user.UID, user.GID}, user.AdditionalGids...) {
		if plan.FirstID != 0 && id >= userns.Size { // it would be one of the next pod's
			return r, userError(who, errors.New("the pod's user namespace does not have all its IDs"))
		}
		ids = append(ids, int(plan.FirstID+id))
	}

	r.UID, r.GID, r.Groups = ids[0], ids[1], ids[2:]
	r.FirstID = int(plan.FirstID)
	return r, nil
}
