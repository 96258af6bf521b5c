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

// snapshot is the row of a snapshot. A client never names an image, since any pod could run any image of the registry.
type snapshot struct {
	Name    string    `json:"name"`
	Pool    string    `json:"pool"` // whose limits and guards its sandboxes get
	Created time.Time `json:"created"`
	Tag     string    `json:"tag"`             // its name in the registry
	Image   string    `json:"image,omitempty"` // empty until the snapshot is complete
}

func createSnapshot(ctx context.Context, r *request) error {
	var body struct {
		Sandbox string `json:"sandbox"`
	}
	name := r.in.PathValue("snapshot")
	if err := errors.Join(checkName("name", name), r.decode(&body)); err != nil {
		return err
	}

	box, err := r.find(ctx, body.Sandbox)
	if err != nil {
		return err
	}

	// The row comes first, so that it counts for the quota, and names the image even if this server fails.
	saved := snapshot{Name: name, Pool: box.Pool, Created: time.Now(), Tag: "snapshots/" + randomName() + ":1"}
	rev, err := r.update(ctx, func(tx *raftstore.Tx) error { return r.reserveSnapshotTx(tx, saved) })
	if err != nil {
		return fmt.Errorf("creating snapshot %s: %w", name, err)
	}

	saved.Image, err = box.session.Snapshot(ctx, saved.Tag, session.SnapshotOptions{MaxBytes: box.diskLimit()})

	// The row is completed or removed also if the client has gone.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), patience)
	defer cancel()

	if err != nil {
		return errors.Join(err, r.removeSnapshot(ctx, table.Row[snapshot]{Key: name, Value: saved, Revision: rev}))
	}

	_, err = r.snapshots.Put(ctx, name, saved, raftstore.IfRevision(rev))
	if errors.Is(err, raftstore.ErrConflict) { // it has been deleted meanwhile
		err = errors.Join(raftstore.ErrNotFound, r.removeImage(ctx, saved.Tag))
	}
	if err != nil {
		return fmt.Errorf("completing snapshot %s: %w", name, err)
	}

	return r.reply(saved)
}

func (a *account) reserveSnapshotTx(tx *raftstore.Tx, s snapshot) error {
	names, quota := namesTx(tx, a.snapshots.Prefix()), a.key.Value.Quota.Snapshots
	if slices.Contains(names, s.Name) {
		return errInUse
	}
	if len(names) >= quota {
		return fmt.Errorf("the key may have %d snapshots: %w", quota, errQuota)
	}

	return a.snapshots.PutTx(tx, s.Name, s)
}

func listSnapshots(ctx context.Context, r *request) error {
	all, err := values(ctx, r.snapshots)
	if err != nil {
		return err
	}
	return r.reply(all)
}

func deleteSnapshot(ctx context.Context, r *request) error {
	row, err := r.snapshots.Get(ctx, r.in.PathValue("snapshot"))
	if err != nil {
		return err
	}
	return r.removeSnapshot(ctx, row)
}

// removeSnapshot harms no sandbox: the registry keeps an image for as long as a pod names its digest.
func (a *account) removeSnapshot(ctx context.Context, row table.Row[snapshot]) error {
	if err := a.removeImage(ctx, row.Value.Tag); err != nil {
		return fmt.Errorf("removing the image of snapshot %s: %w", row.Key, err)
	}

	_, err := a.snapshots.Delete(ctx, row.Key, raftstore.IfRevision(row.Revision))
	return err
}
