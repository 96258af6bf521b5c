package registry

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/raftstore"
)

// handOver is cluster.Attachment.HandOver.
func (r *Registry) handOver(ctx context.Context) (onlyHere []string, err error) {
	err = r.call(ctx, func(ctx context.Context) error {
		all, needed, err := r.readNeededBlobs(ctx)
		if err != nil {
			return err
		}

		isOnlyHere := map[digest.Digest]bool{}
		for id := range needed {
			isSafe, err := r.handOverBlob(ctx, id)
			if err != nil {
				return fmt.Errorf("copying blob %s to other servers: %w", id, err)
			}
			isOnlyHere[id] = !isSafe
		}

		onlyHere = describeLoss(all, isOnlyHere)
		return nil
	})

	return onlyHere, err
}

// findOnlyCopies is cluster.Attachment.FindOnlyCopies.
func (r *Registry) findOnlyCopies(ctx context.Context, server string) (onlyThere []string, err error) {
	err = r.call(ctx, func(ctx context.Context) error {
		all, needed, err := r.readNeededBlobs(ctx)
		if err != nil {
			return err
		}

		others, err := r.readNodes(ctx)
		if err != nil {
			return err
		}
		delete(others, server)

		copies := r.verifyCopies(ctx, others, needed)
		isOnlyThere := map[digest.Digest]bool{}
		for id, row := range needed {
			isOnlyThere[id] = copies[id] == 0 && slices.Contains(row.Holders, server)
		}

		onlyThere = describeLoss(all, isOnlyThere)
		return ctx.Err()
	})

	return onlyThere, err
}

// describeLoss returns the entries of cluster.LossError.AddonData for the images that have one of the blobs.
func describeLoss(all map[string]*contents, isLost map[digest.Digest]bool) (entries []string) {
	for _, name := range selectNames(all, func(m *storedManifest) bool { return m.needsAny(isLost) }) {
		entries = append(entries, "the image "+name)
	}
	return entries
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

// selectNames returns the sorted names of the selected images, as [Registry.List] shows the names.
func selectNames(all map[string]*contents, isSelected func(*storedManifest) bool) (names []string) {
	for _, c := range all {
		for _, m := range c.manifests {
			if m.isPart && !m.isNamed() || !isSelected(m) {
				continue
			}

			if len(m.currentTags) == 0 {
				names = append(names, imageName{repository: c.repository, digest: m.id}.String())
			}
			for _, tag := range m.currentTags {
				names = append(names, imageName{repository: c.repository, tag: tag}.String())
			}
		}
	}

	slices.Sort(names)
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
