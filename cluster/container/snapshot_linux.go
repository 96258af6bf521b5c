package container

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/container/internal/layerfs"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/session"
)

// maxSnapshots is how many snapshots a node makes at a time. Each takes room on its disk that no limit of a pod counts.
const maxSnapshots = 4

// sendSnapshot is session.Backend.Snapshot. It returns no name, since the caller's registry gives that.
func (t *target) sendSnapshot(ctx context.Context, name string, opts session.SnapshotOptions) (string, error) {
	if opts.Registry == nil {
		return "", fmt.Errorf("container: a snapshot must be asked of a server that has the registry's addon: %w",
			errors.ErrUnsupported)
	}

	// The container's turn comes first, so that many calls for one container do not hold up other containers.
	select {
	case t.saving <- struct{}{}:
		defer func() { <-t.saving }()
	case <-ctx.Done():
		return "", fmt.Errorf("container: waiting for another snapshot of the container: %w", ctx.Err())
	}

	select {
	case t.snapshotSlots <- struct{}{}:
		defer func() { <-t.snapshotSlots }()
	case <-ctx.Done():
		return "", fmt.Errorf("container: waiting for the node's %d other snapshots: %w", maxSnapshots, ctx.Err())
	}

	c, err := t.describeLayers()
	if err != nil {
		return "", err
	}

	var kept layout
	if t.ref.IsKept() {
		kept, err = t.readLayout(t.ref.Pod)
		if err != nil {
			return "", fmt.Errorf("container: %w", err)
		}
	}

	if kept.HasImage { // the run's own mount may end meanwhile
		mounted, err := layerfs.Open(t.dir.LayerImage(t.ref.Pod))
		if err != nil {
			return "", fmt.Errorf("container: %w", err)
		}
		defer mounted.Close()
		c.Upper, c.IsBounded = mounted.Path(layerfs.UpperDir), true
	}

	c.HasUnpackedSave = kept.HasSave
	c.MaxBytes = opts.MaxBytes
	c.IsSave = strings.HasPrefix(name, schema.SavedPods)
	if !c.IsSave { // the saved files are no changes
		c.MaxBytes += min(2*kept.SaveBytes, math.MaxInt64-c.MaxBytes)
	}

	c.MustBePublic = len(t.pod.PullSecrets)+len(t.pod.PullConfigs) > 0 && !opts.SharePrivateImage
	c.Freeze = t.readFrozen
	c.Reach = func(step string) { t.reach("snapshot " + step) }

	switch err := t.cfg.Images.Internals().SendSnapshot(ctx, c, opts.Registry); {
	case errors.Is(err, image.ErrTooLarge):
		return "", fmt.Errorf("%w: %w", session.ErrLimit, err)
	case errors.Is(err, blobshare.ErrPrivate):
		return "", fmt.Errorf("container: %w: the image was pulled with the pod's credentials, and any pod could run "+
			"the snapshot; set SharePrivateImage to allow that", fs.ErrPermission)
	default:
		return "", err
	}
}

// describeLayers reads the run's directory, which also has them for a run that an earlier program has started.
func (t *target) describeLayers() (c blobshare.Container, err error) {
	plan, isPlanned := keeper.ReadPlan(t.dir.Run(t.ref))
	data, err := os.ReadFile(filepath.Join(t.dir.Run(t.ref), keeper.SpecFile))
	if err != nil || !isPlanned {
		return c, errNotRunning
	}

	if err := t.checkLayerIsUsed(plan); err != nil {
		return c, err
	}

	var spec struct{ Mounts []specs.Mount }
	if err := json.Unmarshal(data, &spec); err != nil {
		return c, fmt.Errorf("container: reading the container's %s: %w", keeper.SpecFile, err)
	}

	recorded, _, err := readRecord(t.pod.StateDir)
	if err != nil {
		return c, fmt.Errorf("container: %w", err)
	}

	_, id, _ := strings.Cut(recorded.ImageID, "@")
	c = blobshare.Container{
		Lease:  leaseOf(t.ref.Pod),
		Image:  digest.Digest(id),
		Layers: plan.Layers,
		Upper:  t.dir.Writable(t.ref)[0],
	}
	if t.ended != nil {
		c.Layers = t.ended.plan.Layers
	}
	if plan.FirstID != 0 {
		c.FirstID, c.IDs = plan.FirstID, idsPerPod
	}

	for _, mount := range spec.Mounts {
		c.MountPoints = append(c.MountPoints, mount.Destination)
	}

	return c, nil
}

// readFrozen reads a container that cannot be frozen while it runs.
func (t *target) readFrozen(ctx context.Context, read func(context.Context) error) error {
	if t.ended != nil {
		err := read(ctx)
		if t.session.Err() != nil { // it may have been started or removed meanwhile
			return errNotRunning
		}
		return err
	}

	wasFrozen := false
	err := t.whileFrozen(ctx, func(ctx context.Context) error {
		wasFrozen = true
		t.reach("snapshot frozen")
		defer t.reach("snapshot read")

		return read(ctx)
	})
	if !wasFrozen && errors.Is(err, errors.ErrUnsupported) {
		err = read(ctx)
	}

	// The layer of a run that has ended is removed, and read may have seen only a part of it.
	if t.session.Err() != nil || !t.dir.HasProcess(t.ref) {
		return errNotRunning
	}

	return err
}
