package container

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/container/internal/layerfs"
	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/host/loopdev"
	"github.com/clusterparts/clusterparts/cluster/internal/host/quota"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// layoutFile, in the directory of a pod with KeepFiles, has a layout. A layer that began as empty directories has none.
const layoutFile = "layer.json"

// layerCheckInterval is how often a running container's layer is checked for layerfs.FS.HasFailed.
const layerCheckInterval = 2 * time.Second

// layout says how a kept layer was made. It does not change afterwards.
type layout struct {
	IsUnfinished bool `json:"unfinished,omitempty"` // no container has had the layer, and it is to be made again
	HasImage     bool `json:"image,omitempty"`      // see package layerfs
	// HasSave means that the layer began as a copy of the highest layer of its image, which is therefore not mounted.
	HasSave   bool  `json:"save,omitempty"`
	SaveBytes int64 `json:"saveBytes,omitempty"` // what that copy took
	// Capacity is the pod's limit in bytes, or more if its save was larger. It is 0 without a limit.
	Capacity int64 `json:"capacity,omitempty"`
}

func (m *linuxMachine) readLayout(id string) (l layout, err error) {
	data, err := os.ReadFile(filepath.Join(m.dir.Pod(id), layoutFile))
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &l)
	}
	if err != nil {
		return layout{}, fmt.Errorf("reading %s of the pod's files: %w", layoutFile, err)
	}

	return l, nil
}

func (m *linuxMachine) writeLayout(id string, l layout) error {
	data, _ := json.Marshal(l) // plain fields
	return atomicfile.WriteSynced(filepath.Join(m.dir.Pod(id), layoutFile), data)
}

// keptLayerPath returns the directory or the image that has a pod's files.
func (m *linuxMachine) keptLayerPath(id string, l layout) string {
	if l.HasImage {
		return m.dir.LayerImage(id)
	}
	return m.dir.Writable(keptRef(id))[0]
}

// lowerLayers returns those of an image's layers that are mounted below the kept one.
func (l layout) lowerLayers(layers []string) []string {
	if l.HasSave {
		return layers[:len(layers)-1]
	}
	return layers
}

// diskLimit returns the bytes that the container's layer may have, or 0.
func (c *containerRun) diskLimit() int64 {
	if !podrun.HoldsDiskLimit(c.pod) {
		return 0
	}

	own, shared := c.pod.Limits[poddisk.Resource], c.whole.SharedLimits[poddisk.Resource]
	return min(cmp.Or(own, shared), cmp.Or(shared, own))
}

// prepareKeptLayer makes or opens the layer of a pod with KeepFiles, and puts it into the plan.
func (c *containerRun) prepareKeptLayer(ctx context.Context, b *bundle) error {
	if err := c.clearKeptRun(); err != nil { // it may still have the layer
		return err
	}

	var err error
	if c.hasKeptLayer(c.id) {
		err = c.openKeptLayer(ctx)
	} else {
		err = c.makeKeptLayer(ctx, b.configID)
	}
	if err != nil {
		return err
	}

	ofSnapshots := c.cfg.Images.Internals().CountSnapshotLayers(leaseOf(c.id), b.configID)
	if c.layout.HasSave {
		ofSnapshots--
	}

	b.plan.Layers = c.layout.lowerLayers(b.plan.Layers)
	b.plan.HasLayerImage = c.layout.HasImage
	b.plan.RedirectDirs = ofSnapshots > 0 && !b.plan.UserXattrs

	// The node lets a full layer's container pass its limit by a tenth, and a ring takes 9 bits for each byte.
	b.plan.MaxOutput = c.diskLimit() / 12
	return nil
}

// openKeptLayer is for a container that does not run. It sets a layer aside that is beyond repair, and then returns
// schema.ErrFilesLost.
func (c *containerRun) openKeptLayer(ctx context.Context) (err error) {
	c.closeKeptLayer()
	c.layout, err = c.readLayout(c.id)
	if err != nil || !c.layout.HasImage {
		return err
	}

	if err := c.linkLayerImage(); err != nil { // a copy or a cleanup may have dropped the links
		return err
	}

	c.layerFS, err = layerfs.OpenRepaired(ctx, c.dir.LayerImage(c.id))
	if !errors.Is(err, layerfs.ErrDamaged) {
		return err
	}

	c.pod.Logger.Warn("the files of a pod are damaged, and are set aside", "pod", c.pod.Key(),
		"dir", filepath.Join(string(c.dir), poddir.AsideDir), "error", err)
	if err := c.setKeptLayerAside(c.id, &c.whole); err != nil {
		return err
	}

	return schema.ErrFilesLost
}

// joinKeptLayer is openKeptLayer for a container that may run, which does so whatever fails here.
func (c *containerRun) joinKeptLayer() {
	if !c.record.Ref.IsKept() {
		return
	}

	var err error
	c.layout, err = c.readLayout(c.id)
	if c.layout.HasImage {
		c.layerFS, err = layerfs.Open(c.dir.LayerImage(c.id))
	}
	if err != nil {
		c.pod.Logger.Warn("the files of a pod are not counted", "pod", c.pod.Key(), "error", err)
	}
}

func (c *containerRun) closeKeptLayer() {
	c.layerFS.Close()
	c.layerFS = nil
}

// setKeptLayerAside moves the layer's directory, or its image, to where only an operator removes it.
func (m *linuxMachine) setKeptLayerAside(id string, p *workload.Pod) error {
	l, err := m.readLayout(id)
	if err != nil { // then all of the pod's directory may be needed
		_, err = poddir.SetAside(m.dir.Pod(id), string(m.dir), p)
		return err
	}

	_, err = poddir.SetAside(m.keptLayerPath(id, l), string(m.dir), p)
	return err
}

// makeKeptLayer leaves it to makeLayer to make a layer of empty directories.
func (c *containerRun) makeKeptLayer(ctx context.Context, configID string) error {
	if err := c.discardKeptLayer(); err != nil {
		return fmt.Errorf("removing an unfinished layer: %w", err)
	}

	save, hasSave, err := c.cfg.Images.Internals().MeasureSave(ctx, leaseOf(c.id), configID)
	if err != nil {
		return err
	}

	limit := c.diskLimit()
	wantsImage := limit > 0 && limit <= layerfs.MaxBytes && !quota.IsEnforced(string(c.dir))
	if !wantsImage && !hasSave {
		return nil
	}

	if err := c.writeLayout(c.id, layout{IsUnfinished: true}); err != nil {
		return fmt.Errorf("recording the pod's layer: %w", err)
	}

	// The limit was not made for a save whose files have not all counted, so that pod needs room beyond them.
	var room int64
	if hasSave && !save.IsCounted {
		room = max(limit/10, 1<<20)
	}

	if wantsImage {
		err = c.makeLayerImage(ctx, max(limit, save.Bytes+room), max(layerfs.InodesFor(limit), save.Inodes+room/4096))
	}

	c.layout = layout{HasImage: c.layerFS != nil, HasSave: hasSave}
	if err == nil && c.layout.HasImage {
		err = c.fillLayerImage(ctx, configID, limit, room)
	} else if err == nil {
		err = c.fillLayerDirs(ctx, configID, limit, room)
	}

	c.reach("filled")
	if err == nil {
		err = errors.Join(atomicfile.SyncDir(c.dir.Run(keptRef(c.id))), c.writeLayout(c.id, c.layout))
	}
	if err != nil {
		return errors.Join(fmt.Errorf("making the container's writable layer: %w", err), c.discardKeptLayer())
	}

	return nil
}

// discardKeptLayer removes a layer that no container has had, or what is left of a lost one.
func (c *containerRun) discardKeptLayer() error {
	c.closeKeptLayer()
	c.layout = layout{}

	for _, path := range append(c.dir.Writable(keptRef(c.id)), c.dir.LayerImage(c.id)) {
		if err := rmtree.Remove(path); err != nil {
			return err
		}
	}

	if err := os.RemoveAll(filepath.Join(c.dir.Pod(c.id), layoutFile)); err != nil {
		return err
	}
	return os.MkdirAll(c.dir.Run(keptRef(c.id)), 0o700)
}

// makeLayerImage sets c.layerFS, unless the machine lacks what that needs.
func (c *containerRun) makeLayerImage(ctx context.Context, bytes, inodes int64) error {
	err := loopdev.Check()
	if err == nil {
		c.layerFS, err = layerfs.Create(ctx, c.dir.LayerImage(c.id), bytes, inodes)
	}
	if err == nil || ctx.Err() != nil || isTransient(err) {
		return err
	}

	c.pod.Agent.WarnOnce("layer images", "pods that keep their files can exceed their limit on disk until they are "+
		"evicted; that needs root, loop devices and e2fsprogs, or project quotas", "error", err)
	return os.RemoveAll(c.dir.LayerImage(c.id))
}

// isTransient is true of a failure that must not cost a pod its limit for good.
func isTransient(err error) bool {
	if exit, ended := errors.AsType[*exec.ExitError](err); ended && !exit.Exited() {
		return true
	}

	shortages := []error{unix.EMFILE, unix.ENFILE, unix.ENOMEM, unix.EAGAIN, unix.EBUSY}
	return storedir.IsDiskFull(err) || slices.ContainsFunc(shortages, func(e error) bool { return errors.Is(err, e) })
}

func (c *containerRun) fillLayerImage(ctx context.Context, configID string, limit, room int64) error {
	empty := c.layerFS.Usage().Available
	err := c.unpackSave(ctx, configID, c.layerFS.Path(layerfs.UpperDir), c.layerFS.Path(layerfs.WorkDir))
	if err != nil {
		return err
	}

	c.layout.SaveBytes = empty - c.layerFS.Usage().Available
	c.layout.Capacity = max(limit, c.layout.SaveBytes+room)
	if err := c.layerFS.Trim(c.layout.Capacity - c.layout.SaveBytes); err != nil {
		return err
	}

	return errors.Join(layerfs.Sync(c.layerFS.Path("")), c.linkLayerImage())
}

// linkLayerImage gives the layer the same paths as any other, by which a run is known in tables of mounts. On the
// machine the links lead nowhere.
func (c *containerRun) linkLayerImage() error {
	links := c.dir.Writable(keptRef(c.id))
	for i, dir := range []string{layerfs.UpperDir, layerfs.WorkDir} {
		err := os.Symlink(filepath.Join(keeper.LayerDir, dir), links[i])
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("linking the pod's layer: %w", err)
		}
	}

	return nil
}

func (c *containerRun) fillLayerDirs(ctx context.Context, configID string, limit, room int64) error {
	dirs := c.dir.Writable(keptRef(c.id))
	if err := makeLayerDirs(dirs); err != nil {
		return err
	}

	if quota.IsEnforced(dirs[0]) {
		_, _ = quota.Assign(dirs...) // only while they are empty; otherwise the node counts by reading them
	}
	if err := c.unpackSave(ctx, configID, dirs[0], dirs[1]); err != nil {
		return err
	}

	const forMountPoints = 128 << 10
	c.layout.SaveBytes = poddisk.NewCounter().Add(ctx, dirs[0]).Bytes
	if limit > 0 {
		c.layout.Capacity = max(limit, c.layout.SaveBytes+max(room, forMountPoints))
	}

	return ctx.Err()
}

// unpackSave makes the saved files the container's own again. In a lower layer they would not count against its limit,
// their hard links would come apart, and their directories could not be renamed.
func (c *containerRun) unpackSave(ctx context.Context, configID, upper, work string) error {
	if !c.layout.HasSave {
		return nil
	}

	to := blobshare.Writable{Upper: upper, Work: work}
	if c.firstID != 0 {
		to.FirstID, to.IDs = c.firstID, idsPerPod
	}

	// The directory is opened first, since only then does syncfs report each write that has failed.
	dir, err := os.Open(upper)
	if err != nil {
		return err
	}
	defer dir.Close()

	if err := c.cfg.Images.Internals().UnpackSave(ctx, leaseOf(c.id), configID, to); err != nil {
		return err
	}

	return os.NewSyscallError("syncfs", unix.Syncfs(int(dir.Fd())))
}

// moveFilesIntoLayer leaves the container no file that it could fill the machine's disk through, such as /etc/hosts.
func (c *containerRun) moveFilesIntoLayer(b *bundle) error {
	for name := range b.files {
		_ = os.Remove(c.layerFS.Path(filepath.Join(layerfs.RunDir, name))) // the first run finds none
	}
	c.layerFS.LendReserve()

	for name, text := range b.files {
		if name == initFile { // it is mounted read-only
			continue
		}

		inLayer := filepath.Join(layerfs.RunDir, name)
		file, link := c.layerFS.Path(inLayer), filepath.Join(c.dir.Run(c.record.Ref), name)
		err := errors.Join(
			writeRunFile(file, text),
			os.Chown(file, int(c.firstID), int(c.firstID)),
			os.Remove(link),
			os.Symlink(filepath.Join(keeper.LayerDir, inLayer), link),
		)
		if err != nil {
			return err
		}
	}

	return nil
}

// measureLayerImage returns runner.Layer.MeasureWritable.
func (c *containerRun) measureLayerImage() func() workload.DiskAmount {
	mounted, capacity := c.layerFS, c.layout.Capacity
	return func() workload.DiskAmount {
		if mounted == nil {
			return workload.DiskAmount{}
		}
		return workload.DiskAmount{Bytes: max(capacity-mounted.Usage().Available, 0), Inodes: mounted.Files()}
	}
}
