package container

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/bootid"
)

// baseFile, in the directory of a pod with KeepFiles, has the image.Image under its writable layer. A layer holds only
// differences, so it fits no other image.
const baseFile = "base.json"

func keptRef(id string) keeper.Ref { return keeper.Ref{Pod: id, Run: keeper.KeptRun} }

// hasKeptLayer takes a layer that cannot be looked at for one that is there.
func (m *linuxMachine) hasKeptLayer(id string) bool {
	l, _ := m.readLayout(id)
	_, err := os.Lstat(m.keptLayerPath(id, l))
	return !errors.Is(err, fs.ErrNotExist) && !l.IsUnfinished
}

// findImage pulls the container's image, unless the container has a kept layer.
func (c *containerRun) findImage(ctx context.Context) (image.Image, error) {
	if c.pod.KeepFiles && c.hasKeptLayer(c.id) {
		return c.readBase(ctx, c.id)
	}

	img, err := c.pull(ctx, c.pod.Image, c.pod.PullPolicy)
	if err != nil {
		return img, classifyPullError(err, image.Policy(c.pod.PullPolicy))
	}
	if !c.pod.KeepFiles {
		return img, nil
	}

	data, _ := json.Marshal(img) // plain fields
	if err := atomicfile.WriteSynced(filepath.Join(c.dir.Pod(c.id), baseFile), data); err != nil {
		return img, fmt.Errorf("recording the image of the pod's files: %w", err)
	}

	return c.readBase(ctx, c.id)
}

// readBase asks the store for the layers, since its directory may have been moved.
func (m *linuxMachine) readBase(ctx context.Context, id string) (img image.Image, err error) {
	data, err := os.ReadFile(filepath.Join(m.dir.Pod(id), baseFile))
	if err == nil {
		err = json.Unmarshal(data, &img)
	}
	if err == nil {
		img.Layers, err = m.cfg.Images.Internals().KeepLayers(ctx, leaseOf(id), img.ID)
	}
	if err != nil {
		return img, fmt.Errorf("finding the image of the pod's files: %w", err)
	}

	return img, nil
}

// layersBelowSave returns the layers of the image that a kept pod began with. Its user is looked up in those, so that
// no change of /etc/passwd keeps a saved pod from starting.
func (c *containerRun) layersBelowSave(img image.Image) []string {
	_, repository, _ := strings.Cut(c.pod.Image, "/")
	if c.pod.KeepFiles && strings.HasPrefix(repository, schema.SavedPods) && len(img.Layers) > 1 {
		return img.Layers[:len(img.Layers)-1]
	}
	return img.Layers
}

// clearKeptRun precedes each start of a kept container, which has the name of its last run.
func (c *containerRun) clearKeptRun() error {
	if err := c.removeRun(keptRef(c.id)); err != nil {
		return fmt.Errorf("removing the container's last run: %w", err)
	}

	return nil
}

// commitKeptLayer makes the way to the layer survive a crash of the machine, and then tells the node of the layer.
func (c *containerRun) commitKeptLayer() error {
	for _, dir := range []string{c.dir.Run(c.record.Ref), c.dir.Pod(c.id), c.dir.Pods()} {
		if err := atomicfile.SyncDir(dir); err != nil {
			return err
		}
	}

	return poddir.MarkKept(c.pod.StateDir)
}

// reportLostLayer returns an exit, once, for a container whose kept layer is gone, as with Config.Dir.
func (c *containerRun) reportLostLayer() error {
	if !c.pod.KeepFiles || !poddir.IsKept(c.pod.StateDir) || c.hasKeptLayer(c.id) {
		return nil
	}
	if err := poddir.UnmarkKept(c.pod.StateDir); err != nil {
		return waiting(err)
	}

	return cause.Errorf(cause.FilesLost, "%w", &exitError{255, cause.FilesLost, "its node has lost its files"})
}

// explainAbsence returns the exit of a container that was running, and has ended without a code of its own.
func (c *containerRun) explainAbsence() error {
	switch {
	case !c.pod.KeepFiles:
		return &exitError{255, "ContainerStatusUnknown", "it is gone with its files, as after a restart of its machine"}
	case c.isKeptFromEarlierBoot():
		return &exitError{255, "Rebooted", "it was stopped by a restart of its machine"}
	}

	return &exitError{255, "Terminated", "it has ended because its node was stopped"}
}

func (c *containerRun) isKeptFromEarlierBoot() bool {
	plan, found := keeper.ReadPlan(c.dir.Run(keptRef(c.id)))
	return c.pod.KeepFiles && found && plan.Boot != bootid.Read()
}

// relinkKeptPods gives a node its pods with kept layers back after its directory has been moved.
func (m *linuxMachine) relinkKeptPods(nodeDir string) error {
	var errs []error
	entries, _ := os.ReadDir(filepath.Join(nodeDir, "pods")) // it may have none
	for _, entry := range entries {
		dir := filepath.Join(nodeDir, "pods", entry.Name())
		text, _ := os.ReadFile(filepath.Join(dir, ownerFile)) // the pod may be another runner's

		if id := string(text); isPodID(id) && m.hasKeptLayer(id) {
			if err := m.registerPod(id, dir, true); err != nil {
				errs = append(errs, fmt.Errorf("container: linking the kept files to %s: %w", dir, err))
			}
		}
	}

	if len(errs) == 0 { // or a sweep would take the files that have no link
		m.hasRelinked.Store(true)
	}
	return errors.Join(errs...)
}

// awaitsRelink reports whether a pod has a kept layer, and its node may be about to open in another directory.
func (m *linuxMachine) awaitsRelink(id string) bool {
	if m.hasRelinked.Load() || !m.hasKeptLayer(id) {
		return false
	}

	owner, err := os.Readlink(filepath.Join(m.dir.Pod(id), ownerLink))
	if err == nil {
		_, err = os.Stat(filepath.Dir(filepath.Dir(owner)))
	}

	return err != nil
}
