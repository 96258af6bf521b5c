package container

import (
	"context"
	"errors"
	"io"
	"os"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/internal/copier"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/filecall"
	"github.com/opencontainers/runtime-spec/specs-go"
)

// openFileSystem returns the container's root with all its mounts. Under a runtime whose first process is a sandbox
// other than gVisor, the error is errors.ErrUnsupported.
func (t *target) openFileSystem() (keeper.Root, error) {
	if t.session.Err() != nil {
		return keeper.Root{}, errNotRunning
	}
	if t.ended != nil {
		return t.openEndedRoot()
	}

	return t.keeper.OpenRoot(t.ref, &t.files.root)
}

// openRoot is openFileSystem for a short look. It returns an O_PATH descriptor.
func (t *target) openRoot() (*os.File, error) {
	root, err := t.openFileSystem()
	root.MountNS.Close()
	return root.Dir, err
}

// fileSetup is what all calls for files need to know of a run. To read it costs more than the rest of a small call.
type fileSetup struct {
	root keeper.RootMemo

	// mu is held while a call is prepared, so that a container with large account files gets only one of the node's
	// threads for reading them.
	mu      sync.Mutex
	isKnown bool
	plan    keeper.Plan
	process specs.Process
}

// sendFileCall is a filecall.Sender.
func (t *target) sendFileCall(ctx context.Context, call filecall.Call, in io.Reader, out io.Writer) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(t.session, func() { cancel(errNotRunning) })()

	root, err := t.openFileSystem()
	if err != nil {
		return err
	}
	defer root.Close()

	q, err := t.prepareFileCall(ctx, root.Dir, call)
	if err != nil {
		return err
	}

	// Beside the cgroups of the pod's containers, which may be frozen.
	if pod := t.podCgroup(t.ref.Pod); pod.Exists() {
		q.Cgroup = pod.Child(t.ref.Pod + "-copier")
	}

	return t.copiers.Call(ctx, root, q, in, out)
}

func (t *target) prepareFileCall(ctx context.Context, root *os.File, call filecall.Call) (copier.Request, error) {
	t.files.mu.Lock()
	defer t.files.mu.Unlock()

	if err := errors.Join(context.Cause(ctx), t.loadFileSetup()); err != nil {
		return copier.Request{}, err
	}

	rights, err := t.findRights(root, call.User())
	if err != nil {
		return copier.Request{}, err
	}

	if call.Owner() != "" {
		owner, err := t.findRights(root, call.Owner())
		if field, ok := errors.AsType[*clusterparts.FieldError](err); ok {
			field.Path = "Owner"
		}
		if err != nil {
			return copier.Request{}, err
		}
		rights.UID, rights.GID, rights.Groups = owner.UID, owner.GID, owner.Groups
	}

	q := copier.Request{Call: call, Rights: rights, Pod: t.ref.Pod}
	if score := t.files.process.OOMScoreAdj; score != nil {
		q.OOMScore = *score
	}
	if t.files.plan.HasGVisorFlags() {
		q.Covered = gVisorsOwnDirs
	}

	return q, nil
}

// loadFileSetup needs t.files.mu.
func (t *target) loadFileSetup() error {
	if t.files.isKnown {
		return nil
	}

	plan, found := keeper.ReadPlan(t.dir.Run(t.ref))
	if !found {
		return errNotRunning
	}

	process, _, err := t.readProcess()
	if err != nil {
		return err
	}

	t.files.isKnown, t.files.plan, t.files.process = true, plan, process
	return nil
}

// findRights returns those that a command of the user would have. It needs t.files.mu.
func (t *target) findRights(root *os.File, who string) (r copier.Rights, err error) {
	own, firstID := &t.files.process, t.files.plan.FirstID

	user := own.User
	if who != "" {
		user, _, err = t.resolveUser(root, who)
		if err != nil {
			return r, err
		}
	}

	if user.UID == 0 && own.Capabilities != nil { // another user loses them when its program begins
		r.Capabilities = own.Capabilities.Effective
	}

	var ids []int
	for _, id := range append([]uint32{user.UID, user.GID}, user.AdditionalGids...) {
		if firstID != 0 && id >= userns.Size { // it would be one of the next pod's
			return r, userError(who, errors.New("the pod's user namespace does not have all its IDs"))
		}
		ids = append(ids, int(firstID+id))
	}

	r.UID, r.GID, r.Groups = ids[0], ids[1], ids[2:]
	r.FirstID = int(firstID)
	return r, nil
}
