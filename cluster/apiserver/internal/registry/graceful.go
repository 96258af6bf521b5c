package registry

import (
	"context"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// announcementTime stands for kube-apiserver's round trips to etcd between the two writes of a deletion. Controllers
// that look for a deletionTimestamp in their cache depend on that time.
const announcementTime = 10 * time.Millisecond

// announceDeletion stores the object of an admitted deletion, which has its deletionTimestamp.
func (r *Registry) announceDeletion(ctx context.Context, c *kube.Change) (*kube.Entry, error) {
	return r.Commit(ctx, c, func(tx *raftstore.Tx) error { return r.AdmitTx(tx, c) })
}

// removeAnnounced ends that deletion. Its preconditions have held, so it goes on if a controller has updated the object
// meanwhile. No update can add a finalizer any more.
func (r *Registry) removeAnnounced(ctx context.Context, c *kube.Change, marked *kube.Entry) error {
	retry.Sleep(ctx, announcementTime)

	// A client that gives up must not leave the object behind.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()

	ctx = retry.HideDeadline(ctx)
	_, err := r.untilCurrent(ctx, c.Type, c.Name, func(current *kube.Entry) (*kube.Entry, error) {
		if current == nil || current.Meta.UID != marked.Meta.UID {
			return nil, nil
		}

		return r.commitChange(ctx, &kube.Change{
			Options: c.Options,
			Type:    c.Type,
			Name:    c.Name,
			Old:     current.Object(),
			New:     current.Object(),
			Delete:  c.Delete,
		})
	})

	return err
}
