package registry

import (
	"context"
	"errors"
	"fmt"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/raftstore"
)

// handOver is cluster.Attachment.HandOver.
func (r *Registry) handOver(ctx context.Context) (onlyHere []string, err error) {
	err = r.call(ctx, func(ctx context.Context) error {
		all, err := r.readContents(ctx, "")
		if err != nil {
			return err
		}

		isOnlyHere, err := r.handOverBlobs(ctx, all)
		if err != nil {
			return err
		}

		for _, c := range all {
			for _, name := range c.namesNeeding(isOnlyHere) {
				onlyHere = append(onlyHere, "the image "+name.String())
			}
		}

		return nil
	})

	return onlyHere, err
}

func (r *Registry) handOverBlobs(ctx context.Context, all map[string]*contents) (map[digest.Digest]bool, error) {
	isOnlyHere := map[digest.Digest]bool{}
	for _, c := range all {
		for _, m := range c.manifests {
			for _, id := range m.Blobs {
				isOnlyHere[id] = true
			}
		}
	}

	for id := range isOnlyHere {
		isSafe, err := r.handOverBlob(ctx, id)
		if err != nil {
			return nil, fmt.Errorf("copying blob %s to other servers: %w", id, err)
		}
		isOnlyHere[id] = !isSafe
	}

	return isOnlyHere, nil
}

// handOverBlob reports whether the blob can do without this node. It asks the other holders too, since a holder may
// have a new disk. One other copy is enough, but it tries for more.
func (r *Registry) handOverBlob(ctx context.Context, id digest.Digest) (isSafe bool, err error) {
	row, err := r.blobs.Get(ctx, id.String())
	if errors.Is(err, raftstore.ErrNotFound) {
		return true, nil
	}
	if err != nil {
		return false, err
	}

	others, err := r.readNodes(ctx)
	if err != nil {
		return false, err
	}
	delete(others, r.node.Name())

	// The cluster ends with its last server.
	if len(others) == 0 || !r.dir.hasBlob(id, row.Value.Size) {
		return true, nil
	}

	copies := 0
	for _, name := range others.rank(id, row.Value.Holders) {
		switch err := r.askToCopy(ctx, name, id); {
		case err == nil:
			copies++
		case ctx.Err() != nil:
			return false, ctx.Err()
		default:
			r.cfg.Logger.Warn("another server has not taken a blob", "blob", id, "error", err)
		}

		if copies == wantedCopies-1 {
			break
		}
	}

	return copies > 0, nil
}

// namesNeeding returns the names of the images that have one of the blobs, as [Registry.List] shows the names.
func (c *contents) namesNeeding(blobs map[digest.Digest]bool) (names []imageName) {
	for _, m := range c.manifests {
		if m.isPart && !m.isNamed() || !m.needsAny(blobs) {
			continue
		}

		if len(m.currentTags) == 0 {
			names = append(names, imageName{repository: c.repository, digest: m.id})
		}
		for _, tag := range m.currentTags {
			names = append(names, imageName{repository: c.repository, tag: tag})
		}
	}

	return names
}

func (m *storedManifest) needsAny(blobs map[digest.Digest]bool) bool {
	for part := range withParts(m) {
		for _, id := range part.Blobs {
			if blobs[id] {
				return true
			}
		}
	}

	return false
}
