package registry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/leader"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// restoredSaves takes the place of schema.SavedPods for the saves that no pod of a restored store names. They keep
// their tags there, so no version collects them. A save goes back once its pod has no newer files; the others are left
// to the operator.
const restoredSaves = "clusterparts-restored/"

// saveRepositories returns where the saves of a pod are, and where they wait after a restore.
func saveRepositories(p *workload.Pod) (saved, restored string) {
	saved, _, _ = strings.Cut(schema.SaveName(p.Key(), p.Status.Created, 0), ":")
	return saved, restoredSaves + strings.TrimPrefix(saved, schema.SavedPods)
}

// savedPlacement returns the latest placement whose save the image is, or 0. m may be nil.
func (m *storedManifest) savedPlacement() (latest uint64) {
	if m == nil {
		return 0
	}

	for _, tag := range m.Tags {
		placement, _ := strconv.ParseUint(tag, 10, 64) // any other tag counts as 0
		latest = max(latest, placement)
	}
	return latest
}

// returnSaves gives the pods their restored saves, and notes the pods that may still have newer files.
func (s *sweeper) returnSaves(ctx context.Context) error {
	waiting := map[string]bool{}
	manifests := raftstore.Range{Prefix: s.manifests.Prefix() + restoredSaves, KeysOnly: true}
	for kv, err := range s.node.Store.Range(ctx, manifests, raftstore.Local()) {
		if err != nil {
			return fmt.Errorf("reading the restored saves: %w", err)
		}
		waiting[s.repositoryOfKey(kv.Key)] = true
	}

	s.returning = nil
	if len(waiting) == 0 {
		return nil
	}

	for kv, err := range s.node.Store.Range(ctx, raftstore.Range{Prefix: schema.Pods}, raftstore.Local()) {
		if err != nil {
			return fmt.Errorf("finding the pods of the restored saves: %w", err)
		}

		var p workload.Pod
		if !schema.MayMention(kv.Value, "keepFiles") || json.Unmarshal(kv.Value, &p) != nil {
			continue
		}
		if _, restored := saveRepositories(&p); waiting[restored] {
			s.returning = append(s.returning, p.Key())
		}
	}

	return s.retryReturns(ctx)
}

// retryReturns leaves in s.returning the pods that still have their files. For those it only reads this node's replica.
func (s *sweeper) retryReturns(ctx context.Context) error {
	pods := schema.Unchecked[workload.Pod](s.node.Store, schema.Pods)

	var errs []error
	var left []string
	for _, key := range s.returning {
		row, err := s.node.Pods.Get(ctx, key, raftstore.Local())
		if err == nil && row.Value.HasFilesOnNode() {
			left = append(left, key)
			continue
		}

		var replaced []*storedManifest
		_, err = s.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
			return pods.UpdateTx(tx, key, func(p *workload.Pod) (err error) {
				replaced, err = s.returnSaveTx(tx, p)
				return err
			})
		})

		if err == nil {
			s.releaseBlobs(ctx, replaced)
		} else if !errors.Is(err, raftstore.ErrNotFound) {
			errs = append(errs, fmt.Errorf("giving pod %s its newest save: %w", key, err))
		}
	}

	s.returning = left
	return errors.Join(errs...)
}

// returnSaveTx makes the newest restored save the image of a pod, if that save is later than the pod's. It returns the
// earlier restored saves, which it removes.
func (r *Registry) returnSaveTx(tx *raftstore.Tx, p *workload.Pod) (replaced []*storedManifest, _ error) {
	if p.HasFilesOnNode() || p.Status.Stop == workload.Delete {
		return nil, nil
	}

	saved, restored := saveRepositories(p)
	waiting := r.readContentsTx(tx, restored)

	var newest *storedManifest
	for _, m := range waiting.manifests {
		if m.savedPlacement() > newest.savedPlacement() {
			newest = m
		}
	}

	image, _ := parseName(p.Image) // it need not be a save
	current := r.readContentsTx(tx, saved).manifests[image.digest]

	// A node has brought files that came from the restored saves, and those files are saved now.
	if newest.savedPlacement() < p.Status.Restored && p.Status.Restored <= current.savedPlacement() && p.Saved() {
		return r.removeWaitingTx(tx, waiting, nil), nil
	}

	// A pod that has run on since the restore is saved with the backup's placement, so the time must agree.
	if newest.savedPlacement() <= current.savedPlacement() || current != nil && current.Pushed.After(newest.Pushed) {
		return nil, nil
	}

	if err := r.enterImageTx(tx, saved, newest.record()); err != nil {
		return nil, err
	}

	replaced = r.removeWaitingTx(tx, waiting, newest)
	p.Image, p.PullPolicy = imageName{repository: saved, digest: newest.id}.String(), workload.PullIfNotPresent
	if p.Status.Restored != 0 { // the files that a node has left over from an earlier placement are older
		p.Status.Restored = max(p.Status.Restored, newest.savedPlacement()+1)
	}
	if p.Finished() && !p.Saved() {
		tx.Delete(p.PlacementFence().Key)
		leader.MarkSaved(p)
		p.Expires, p.Status.Serial = time.Time{}, tx.Revision()
		p.Status.Stopping = newest.Pushed.Truncate(time.Second)
	}

	return replaced, nil
}

// removeWaitingTx removes the rows of a pod's restored saves, and returns those saves but one, which may be nil.
func (r *Registry) removeWaitingTx(tx *raftstore.Tx, waiting *contents, but *storedManifest) (rest []*storedManifest) {
	for tag := range waiting.tags {
		tx.Delete(r.tags.Prefix() + tagKey(waiting.repository, tag))
	}
	for id, m := range waiting.manifests {
		tx.Delete(r.manifests.Prefix() + manifestKey(waiting.repository, id))
		if m != but {
			rest = append(rest, m)
		}
	}

	return rest
}
