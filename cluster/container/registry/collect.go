package registry

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/raftstore"
)

// imagesPerDeletion bounds a transaction.
const imagesPerDeletion = 50

// collectImages removes the images that have been unused for Config.KeepUnused.
func (s *sweeper) collectImages(ctx context.Context) error {
	if s.cfg.KeepUnused == 0 {
		return nil
	}

	unused, err := s.findUnused(ctx, "", func(m *storedManifest) bool { return !m.isOld() && !m.isRecent })
	if err != nil {
		return err
	}

	before := s.unusedImages
	s.unusedImages = map[rowVersion]time.Time{}
	for c, images := range unused {
		overdue := slices.DeleteFunc(images, func(m *storedManifest) bool {
			version := rowVersion{manifestKey(c.repository, m.id), m.revision}
			return !isOverdue(before, s.unusedImages, version, s.cfg.KeepUnused)
		})

		_, failure := s.deleteUnused(ctx, c, overdue, false)
		err = errors.Join(err, failure)
	}

	return err
}

// trimReplaced applies Config.MaxReplaced after a push, which has succeeded whatever happens here.
func (r *Registry) trimReplaced(ctx context.Context, repository string, tags ...string) {
	if r.cfg.MaxReplaced == 0 || len(tags) == 0 {
		return
	}

	unused, err := r.findUnused(ctx, repository, func(m *storedManifest) bool {
		hasHadTag := slices.ContainsFunc(tags, func(tag string) bool { return slices.Contains(m.Tags, tag) })
		return !m.isOld() && !m.isRecent && hasHadTag
	})

	for c, images := range unused {
		_, err = r.deleteUnused(ctx, c, images[min(len(images), r.cfg.MaxReplaced):], false)
	}

	if err != nil && ctx.Err() == nil {
		r.cfg.Logger.Warn("removing replaced images has failed", "repository", repository, "error", err)
	}
}

// findUnused returns the selected images without a name, a user or a reservation, the newest first. It looks at one
// repository or, for "", at all. It reads the pods only if it has a candidate.
func (r *Registry) findUnused(
	ctx context.Context, repository string, isSelected func(*storedManifest) bool,
) (map[*contents][]*storedManifest, error) {
	all, err := r.readContents(ctx, repository)
	if err != nil {
		return nil, err
	}

	unused := map[*contents][]*storedManifest{}
	for _, c := range all {
		for _, m := range c.untagged() {
			row, err := r.reserved.Get(ctx, m.id.String(), raftstore.Local())
			m.isRecent = !errors.Is(err, raftstore.ErrNotFound)
			if (!m.isRecent || row.Value.IsOver) && isSelected(m) {
				unused[c] = append(unused[c], m)
			}
		}
	}

	maps.DeleteFunc(all, func(_ string, c *contents) bool { return unused[c] == nil })
	if err := r.addUses(ctx, all); err != nil {
		return nil, err
	}

	for c, images := range unused {
		unused[c] = slices.DeleteFunc(images, func(m *storedManifest) bool { return len(c.usersOf(m)) > 0 })
	}

	return unused, nil
}

// deleteUnused deletes those of the images that have not changed since they were read, and are still not needed.
func (r *Registry) deleteUnused(
	ctx context.Context, read *contents, images []*storedManifest, takesOld bool,
) (isRemoved map[digest.Digest]bool, err error) {
	isRemoved = map[digest.Digest]bool{}
	for batch := range slices.Chunk(images, imagesPerDeletion) {
		choose := func(_ *raftstore.Tx, c *contents, isNeeded func(*storedManifest) bool) ([]*storedManifest, error) {
			var chosen []*storedManifest
			for _, before := range batch {
				if m := c.manifests[before.id]; m != nil && m.revision == before.revision && !m.isPart && !isNeeded(m) {
					chosen = append(chosen, m)
				}
			}
			return chosen, nil
		}

		removed, err := r.deleteImages(ctx, deletion{read.repository, read.uses, takesOld, choose})
		if err != nil {
			return isRemoved, err
		}

		isRestored, err := r.restoreIfUsed(ctx, read.repository, removed)
		if err != nil || isRestored {
			return isRemoved, err
		}

		for _, m := range removed {
			isRemoved[m.id] = true
			r.cfg.Logger.Info("an unused image has been removed",
				"image", imageName{repository: read.repository, digest: m.id}.String())
		}
		r.releaseBlobs(ctx, removed)
	}

	return isRemoved, nil
}

// deletion says which images of a repository are to go.
type deletion struct {
	repository string
	uses       uses
	takesOld   bool // also the manifests of earlier versions
	choose     func(tx *raftstore.Tx, c *contents, isNeeded func(*storedManifest) bool) ([]*storedManifest, error)
}

// deleteImages deletes the rows of the chosen images, of their tags and of their own parts, and returns the manifests.
// A push or a reservation that comes meanwhile repeats the transaction.
func (r *Registry) deleteImages(ctx context.Context, d deletion) (removed []*storedManifest, err error) {
	_, err = r.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		c := r.readContentsTx(tx, d.repository)
		c.uses = d.uses
		r.readReservationsTx(tx, c)

		isNeeded := func(m *storedManifest) bool {
			return m.isNamed() || m.isOld() && !d.takesOld || m.isReserved || len(c.usersOf(m)) > 0 ||
				c.isKeptForDamage(m)
		}

		chosen, err := d.choose(tx, c, isNeeded)
		if err != nil {
			return err
		}

		removed = c.withOwnParts(chosen, isNeeded)
		for _, m := range removed {
			tx.Delete(r.manifests.Prefix() + manifestKey(d.repository, m.id))
			for _, tag := range m.currentTags {
				tx.Delete(r.tags.Prefix() + tagKey(d.repository, tag))
			}
		}

		return nil
	})

	return removed, err
}

// restoreIfUsed puts the manifests back if one has got a user since the users were read, or if that cannot be told. The
// deletion itself cannot depend on the pods, of which some always change.
func (r *Registry) restoreIfUsed(
	ctx context.Context, repository string, removed []*storedManifest,
) (isRestored bool, err error) {
	if len(removed) == 0 {
		return false, nil
	}

	found, err := r.findUses(ctx, repository)
	isUsed := func(m *storedManifest) bool { return len(found[repository].byDigest[m.id]) > 0 }
	if err == nil && !slices.ContainsFunc(removed, isUsed) {
		return false, nil
	}

	_, failure := r.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		for _, m := range removed {
			key := manifestKey(repository, m.id)
			if _, err := r.manifests.GetTx(tx, key); err == nil { // it has been pushed again
				continue
			}
			if err := r.manifests.PutTx(tx, key, m.manifestRow); err != nil {
				return err
			}
		}
		return nil
	})

	return true, errors.Join(err, failure)
}

// releaseBlobs deletes the blobs of removed manifests that nothing else needs. The sweeps delete what it leaves.
func (r *Registry) releaseBlobs(ctx context.Context, removed []*storedManifest) {
	if err := r.deleteBlobsOf(ctx, removed); err != nil && ctx.Err() == nil {
		r.cfg.Logger.Warn("the files of a removed image stay until they are collected", "error", err)
	}
}

func (r *Registry) deleteBlobsOf(ctx context.Context, removed []*storedManifest) error {
	// As in a sweep, the blobs are read before the manifests.
	versions := map[digest.Digest]raftstore.Revision{}
	holders := map[digest.Digest][]string{}
	for _, m := range removed {
		for _, id := range m.Blobs {
			if row, err := r.blobs.Get(ctx, id.String()); err == nil {
				versions[id] = row.Revision
				holders[id] = row.Value.Holders
			}
		}
	}
	if len(versions) == 0 {
		return nil
	}

	all, err := r.readContents(ctx, "")
	if err != nil {
		return err
	}

	isNamed, isComplete := findNamedBlobs(all)
	if !isComplete {
		return nil
	}

	for id, revision := range versions {
		if isNamed[id] {
			if err := r.forgetEmptyRepositories(ctx, id, revision, all); err != nil {
				return err
			}
		}
	}

	maps.DeleteFunc(versions, func(id digest.Digest, _ raftstore.Revision) bool { return isNamed[id] })

	nodes, err := r.readNodes(ctx)
	if err != nil {
		return err
	}

	for id, revision := range versions {
		if err := r.deleteBlobRow(ctx, id, revision); err != nil {
			return err
		}

		for _, holder := range nodes.up(holders[id]) {
			if r.askToDrop(ctx, holder, id) != nil {
				delete(nodes, holder) // it is left to its sweep
			}
		}
	}

	return nil
}

// deleteBlobRow does nothing if the row has been written since that revision, or the blob is reserved.
func (r *Registry) deleteBlobRow(ctx context.Context, id digest.Digest, revision raftstore.Revision) error {
	_, err := r.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if !r.isReservedTx(tx, id) {
			tx.DeleteIf(r.blobs.Prefix()+id.String(), raftstore.IfRevision(revision))
		}
		return nil
	})

	if err != nil && !errors.Is(err, raftstore.ErrConflict) {
		return fmt.Errorf("deleting the row of blob %s: %w", id, err)
	}

	return nil
}

// forgetEmptyRepositories keeps the row of a layer from growing with each repository that has ever had a snapshot on
// that layer. What it misses goes with the next removal.
func (r *Registry) forgetEmptyRepositories(
	ctx context.Context, id digest.Digest, revision raftstore.Revision, all map[string]*contents,
) error {
	isEmpty := func(name string) bool { return all[name] == nil && !strings.HasPrefix(name, basePrefix) }
	_, err := r.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		row, err := r.blobs.GetTx(tx, id.String())
		if err != nil {
			return err
		}
		if row.Revision != revision || !slices.ContainsFunc(row.Value.Repositories, isEmpty) || r.isReservedTx(tx, id) {
			return nil
		}

		row.Value.Repositories = slices.DeleteFunc(row.Value.Repositories, isEmpty)
		return r.blobs.PutTx(tx, row.Key, row.Value)
	})

	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return fmt.Errorf("updating the row of blob %s: %w", id, err)
	}

	return nil
}

// askToDrop makes a node delete its file of a blob, unless the blob's row needs that copy.
func (r *Registry) askToDrop(ctx context.Context, node string, id digest.Digest) error {
	ctx, cancel := context.WithTimeout(ctx, copyPatience)
	defer cancel()

	body, err := r.peers.ask(ctx, node, http.MethodDelete, "/copies/"+id.String(), 0)
	if err != nil {
		return err
	}

	return body.Close()
}

func (r *Registry) deleteCopy(_ http.ResponseWriter, req *http.Request) error {
	id, err := parseDigest(req.PathValue("digest"))
	if err != nil {
		return err
	}

	if !r.isRecovered.Load() { // only this node may know of another image with that blob
		return ErrUnavailable
	}

	nodes, err := r.readNodes(req.Context())
	if err != nil {
		return err
	}

	return (&sweeper{Registry: r}).dropCopy(req.Context(), nodes, id)
}
