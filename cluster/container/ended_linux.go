package container

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/container/internal/layerfs"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
)

// endedRoot is the file system of a container that has ended, and has kept its files. It is mounted at its first use.
type endedRoot struct {
	plan   keeper.Plan // with the present paths, and only the volumes that are kept
	points []string    // where those are mounted

	layerFS *layerfs.FS // may be nil

	mu   sync.Mutex // held across the mount, since a layer must have only one
	root keeper.Root
}

// serveKeptFiles answers a call for which podrun.WantsOnlyFiles is true.
func (c *containerRun) serveKeptFiles() error {
	c.record, _, _ = readRecord(c.pod.StateDir) // without it, the layer is only slower to count
	c.record.Ref = keptRef(c.id)
	if !c.hasKeptLayer(c.id) {
		return schema.ErrFilesLost
	}
	if c.dir.Lives(c.record.Ref) {
		return errors.New("container: the container's process has not ended")
	}

	if err := c.openKeptLayer(c.life); err != nil {
		return err
	}

	c.countLayer()
	ended, err := c.planEndedRoot()
	if err != nil {
		return err
	}
	defer ended.close()

	session, end := context.WithCancel(c.life)
	defer end()

	t := c.newTarget(session)
	t.ended = ended
	podrun.ServeFiles(session, c.pod, t.sessionBackend())
	return nil
}

func (c *containerRun) planEndedRoot() (*endedRoot, error) {
	base, err := c.readBase(c.life, c.id)
	if err != nil {
		return nil, err
	}

	last, _ := keeper.ReadPlan(c.dir.Run(c.record.Ref)) // it is synced before the layer is made
	e := &endedRoot{layerFS: c.layerFS, plan: keeper.Plan{
		Layers:        c.layout.lowerLayers(base.Layers),
		UserXattrs:    last.UserXattrs,
		FirstID:       last.FirstID,
		HasLayerImage: c.layout.HasImage,
		RedirectDirs:  last.RedirectDirs,
	}}

	for _, mount := range readSpec(c.dir, c.record.Ref).Mounts {
		for i, source := range last.Sources {
			source.Path = c.pod.VolumeDirs[source.Name]
			if source.Path != "" && strings.HasSuffix(mount.Source, fmt.Sprint("/", keeper.MountsDir, "/", i)) {
				e.plan.Sources = append(e.plan.Sources, source)
				e.points = append(e.points, mount.Destination)
			}
		}
	}

	return e, nil
}

// openEndedRoot is openFileSystem for a container that has ended.
func (t *target) openEndedRoot() (_ keeper.Root, err error) {
	e := t.ended
	e.mu.Lock()
	defer e.mu.Unlock()

	if t.session.Err() != nil {
		return keeper.Root{}, errNotRunning
	}

	// On a disk without a free block, overlayfs falls back to reading. There may be one by now.
	if e.root.Dir != nil && !t.pod.Security.ReadOnlyRoot && isOnReadOnlyMount(e.root.Dir) {
		e.root.Close()
		e.root = keeper.Root{}
	}

	if e.root.Dir == nil {
		if err := t.limitPod(t.ref.Pod, t.pod.Pod); err != nil { // the pod goes on paying for the calls
			return keeper.Root{}, fmt.Errorf("container: %w", err)
		}

		if e.layerFS != nil {
			e.layerFS.LendReserve()
		}

		e.root, err = t.dir.MountKept(t.ref, e.plan, e.points, t.pod.Security.ReadOnlyRoot)
		if err != nil {
			return keeper.Root{}, fmt.Errorf("container: mounting the pod's kept files: %w", err)
		}
	}

	return e.root.Reopen()
}

func isOnReadOnlyMount(f *os.File) bool {
	var stat unix.Statfs_t
	return unix.Fstatfs(int(f.Fd()), &stat) == nil && stat.Flags&unix.ST_RDONLY != 0
}

// close follows the end of the target's session.
func (e *endedRoot) close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.root.Close()
}
