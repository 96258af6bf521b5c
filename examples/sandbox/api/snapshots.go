package api

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// SnapshotPrefix begins the keys of the snapshots' rows, which need their images.
const SnapshotPrefix = "/sandbox/snapshots/"

// snapshot is the row of a snapshot. A client never names an image, since any pod could run any image of the registry.
type snapshot struct {
	Name    string    `json:"name"`
	Pool    string    `json:"pool"`              // whose limits and guards its sandboxes get
	Sandbox string    `json:"sandbox,omitempty"` // the name of the sandbox that it was made of
	Source  string    `json:"source,omitempty"`  // the ID of that sandbox
	Created time.Time `json:"created"`
	Tag     string    `json:"tag"`             // its name in the registry
	Image   string    `json:"image,omitempty"` // empty until the snapshot is complete
	// Store is the ID of the last store in which the row has fitted the registry. A restore changes the ID.
	Store string `json:"store,omitempty"`
}

func (s snapshot) forClient() snapshot {
	s.Store = ""
	return s
}

// saveSnapshot fills in and stores a snapshot that has a valid name.
func (b sandbox) saveSnapshot(ctx context.Context, saved snapshot) (snapshot, error) {
	if err := b.require(withFiles...); err != nil {
		return snapshot{}, err
	}

	saved.Pool, saved.Sandbox, saved.Source = b.Pool, b.Name, b.ID
	saved.Created = time.Now()
	a := b.owner
	saved.Tag = a.imagePrefixOf(saved.Name) + randomName() + ":1"
	saved.Store = a.storeID()

	// The row comes first, so that it counts for the quota, and names the image even if this server fails.
	rev, err := a.update(ctx, func(tx *raftstore.Tx) error { return a.reserveSnapshotTx(tx, saved) })
	if err != nil {
		return snapshot{}, fmt.Errorf("creating snapshot %s: %w", saved.Name, err)
	}

	opts := session.SnapshotOptions{MaxBytes: b.diskLimit()}
	if b.pod.Finished() { // perhaps for passing that limit
		opts.MaxBytes = b.readLimit()
	}
	saved.Image, err = b.session.Snapshot(ctx, saved.Tag, opts)

	// The row is completed or removed also if the client has gone.
	ctx, cancel := outlastClient(ctx)
	defer cancel()

	if err != nil {
		if err := a.removeSnapshot(ctx, table.Row[snapshot]{Key: saved.Name, Value: saved, Revision: rev}); err != nil {
			a.log.Warn("a snapshot that has failed is not removed", "key", a.key.Name, "error", err)
		}
		return snapshot{}, b.explain(ctx, err)
	}

	_, err = a.snapshots.Put(ctx, saved.Name, saved, raftstore.IfRevision(rev))
	if !errors.Is(err, raftstore.ErrConflict) {
		return saved, err
	}

	if err := a.removeImage(ctx, saved.Tag); err != nil {
		return snapshot{}, fmt.Errorf("removing the image of snapshot %s: %w", saved.Name, err)
	}

	return snapshot{}, &missingError{kind: "snapshot", name: saved.Name, fate: "has been deleted"}
}

func (a *account) reserveSnapshotTx(tx *raftstore.Tx, s snapshot) error {
	names, quota := namesTx(tx, a.snapshots.Prefix()), a.key.Quota.Snapshots
	if slices.Contains(names, s.Name) {
		return errInUse
	}
	if len(names) >= quota {
		return fmt.Errorf("the key may have %d snapshots: %w", quota, errQuota)
	}

	return a.snapshots.PutTx(tx, s.Name, s)
}

func (a *account) deleteSnapshot(ctx context.Context, name string) error {
	row, err := a.snapshots.Get(ctx, name)
	if err != nil {
		return orMissing(err, "snapshot", name)
	}
	return a.removeSnapshot(ctx, row)
}

// removeSnapshot harms no sandbox: the registry keeps an image for as long as a pod names its digest.
func (a *account) removeSnapshot(ctx context.Context, row table.Row[snapshot]) error {
	// The registry also keeps an image that the row names.
	if row.Value.Image != "" {
		row.Value.Image = ""
		rev, err := a.snapshots.Put(ctx, row.Key, row.Value, raftstore.IfRevision(row.Revision))
		if err != nil {
			return err
		}
		row.Revision = rev
	}

	if err := a.removeImage(ctx, row.Value.Tag); err != nil {
		return fmt.Errorf("removing the image of snapshot %s: %w", row.Key, err)
	}

	if row.Value.Store != a.storeID() { // it may have been replaced after the backup
		if err := a.removeImagesBelow(ctx, a.imagePrefixOf(row.Key)); err != nil {
			return fmt.Errorf("removing the later images of snapshot %s: %w", row.Key, err)
		}
	}

	_, err := a.snapshots.Delete(ctx, row.Key, raftstore.IfRevision(row.Revision))
	return err
}
