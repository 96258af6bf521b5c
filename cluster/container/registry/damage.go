package registry

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/raftstore"
)

// hasDamage reports whether the row of the manifest, or of one of its parts, is damaged.
func (m *storedManifest) hasDamage() bool {
	for part := range withParts(m) {
		if part.isDamaged {
			return true
		}
	}
	return false
}

// isKeptForDamage reports whether the manifest must stay because another row, which is damaged, may name the manifest.
func (c *contents) isKeptForDamage(m *storedManifest) bool { return c.isDamaged && !m.hasDamage() }

func (c *contents) damagedTags() (names []imageName) {
	for name, tag := range c.tags {
		if tag.id == "" {
			names = append(names, imageName{repository: c.repository, tag: name})
		}
	}
	return names
}

// findNamedBlobs returns the blobs that manifests name. isComplete is false if a damaged row may name further blobs.
func findNamedBlobs(all map[string]*contents) (isNamed map[digest.Digest]bool, isComplete bool) {
	isNamed = map[digest.Digest]bool{}
	isComplete = true
	for _, c := range all {
		for _, m := range c.manifests {
			isComplete = isComplete && !m.isDamaged
			for _, id := range m.Blobs {
				isNamed[id] = true
			}
		}
	}

	return isNamed, isComplete
}

// rebuildDamagedRows writes the damaged rows of manifests again. A damaged tag cannot be rebuilt.
func (r *Registry) rebuildDamagedRows(ctx context.Context, all map[string]*contents) error {
	var errs []error
	for _, c := range all {
		for _, m := range c.manifests {
			if !m.isDamaged {
				continue
			}

			name := imageName{repository: c.repository, digest: m.id}
			if err := r.rebuildRow(ctx, c.repository, m); err != nil {
				errs = append(errs, fmt.Errorf("rebuilding the damaged row of the image %s: %w", name, err))
			}
		}
	}

	return errors.Join(errs...)
}

// rebuildRow reads the manifest's bytes, whose digest is in the row's key.
func (r *Registry) rebuildRow(ctx context.Context, repository string, damaged *storedManifest) error {
	data, err := r.readManifest(ctx, damaged.id)
	if err != nil {
		return err
	}

	m, err := parseManifest("", data)
	if err != nil {
		return err
	}
	m.isPartial = true

	// Without a time of push, the image is never collected. It may have been imported by its digest.
	row := manifestRow{
		MediaType: m.MediaType,
		Pinned:    isImported(repository) && !damaged.isNamed() && !damaged.isPart,
	}
	if m.Subject != nil {
		row.Subject = m.Subject.Digest
	}

	key := manifestKey(repository, damaged.id)
	_, err = r.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if kv, _ := tx.Get(r.manifests.Prefix() + key); kv.Mod != damaged.revision { // it was pushed again, or removed
			return nil
		}

		blobs, err := r.useReferences(tx, repository, m)
		if err != nil {
			return err
		}

		row.Blobs = append(blobs, damaged.id)
		return r.manifests.PutTx(tx, key, row)
	})

	return err
}
