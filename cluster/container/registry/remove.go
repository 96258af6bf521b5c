package registry

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/raftstore"
)

// RemoveOptions are the options of [Registry.Remove].
type RemoveOptions struct {
	// Force removes the name although it is in use. Containers that run keep running, but a node that lacks the image
	// cannot start the image. The name of an imported image is then pulled from its own registry.
	Force bool
}

// InUseError means that an image was not removed, because something needs the image. Nothing has been changed.
type InUseError struct {
	// UsedBy names the users, as Image.UsedBy does, and the indexes that have the image as a platform.
	UsedBy []string
}

// Error names the first users.
func (e *InUseError) Error() string {
	const maxNamed = 5
	text := "the image is used by " + strings.Join(e.UsedBy[:min(len(e.UsedBy), maxNamed)], ", ")
	if len(e.UsedBy) > maxNamed {
		text += fmt.Sprintf(" and %d more", len(e.UsedBy)-maxNamed)
	}
	return text
}

// Remove removes a name, which is written as in a pod or in Image.Name. For a name with a tag, Remove removes the tag,
// and also the image unless the image has another tag or a user. For a name with a digest, Remove removes the image
// with all its tags. The platforms and signatures of an image go with the image, unless they are needed otherwise.
//
// The servers that are up delete the files at once. The files that a push in progress needs stay. A push over HTTP
// counts as in progress until its manifest arrives, or for Config.CollectAfter.
//
// Errors: *InUseError, image.ErrNotFound, *clusterparts.FieldError, ErrNoNode, cluster.ErrNoStore on a worker,
// clusterparts.ErrClosed, ctx's and the store's.
func (r *Registry) Remove(ctx context.Context, name string, o RemoveOptions) error {
	parsed, err := parseName(name)
	if err != nil {
		return err
	}

	err = r.call(ctx, func(ctx context.Context) error {
		found, err := r.findUses(ctx, parsed.repository)
		if err != nil {
			return err
		}

		choose := func(tx *raftstore.Tx, c *contents, _ func(*storedManifest) bool) ([]*storedManifest, error) {
			if parsed.tag != "" {
				return r.removeTagTx(tx, c, parsed.tag, o)
			}
			return chooseByDigest(c, parsed, o)
		}

		removed, err := r.deleteImages(ctx, deletion{parsed.repository, found[parsed.repository], true, choose})
		if err != nil {
			return err
		}

		r.releaseBlobs(ctx, removed)
		return nil
	})

	if err != nil {
		return fmt.Errorf("registry: removing %s: %w", parsed, err)
	}

	return nil
}

// removeTagTx returns the tag's image if nothing else keeps the image.
func (r *Registry) removeTagTx(tx *raftstore.Tx, c *contents, tag string, o RemoveOptions) ([]*storedManifest, error) {
	stored, exists := c.tags[tag]
	if !exists {
		return nil, image.ErrNotFound
	}
	if users := unfinished(c.uses.byTag[tag]); len(users) > 0 && !o.Force {
		return nil, &InUseError{namesOf(users)}
	}

	c.untag(tag)
	if err := r.tags.DeleteTx(tx, tagKey(c.repository, tag)); err != nil {
		return nil, err
	}

	m := c.manifests[stored.id]
	if m == nil || m.isPart || m.isNamed() || m.isBeingPushed || len(c.usersOf(m)) > 0 || c.isKeptForDamage(m) {
		return nil, nil
	}

	return []*storedManifest{m}, nil
}

func chooseByDigest(c *contents, name imageName, o RemoveOptions) ([]*storedManifest, error) {
	m := c.manifests[name.digest]
	if m == nil {
		return nil, image.ErrNotFound
	}

	users := unfinished(c.usersNeeding(m.id))
	for _, index := range c.manifests {
		if index != m && slices.Contains(index.Blobs, m.id) {
			users = append(users, imageUser{name: "the index " + index.id.String()})
		}
	}

	if len(users) > 0 && !o.Force {
		return nil, &InUseError{namesOf(users)}
	}

	return []*storedManifest{m}, nil
}

// PruneOptions are the options of [Registry.Prune].
type PruneOptions struct {
	// DryRun only returns the images that Prune would remove.
	DryRun bool
}

// Prune removes at once all images that have neither a tag nor a user, and returns the images. Prune leaves the images
// that were imported by their digests, and those that a client has pushed without a tag within Config.CollectAfter,
// since their index may follow. Prune skips a repository that has a damaged image: see Image.Damaged.
//
// Errors: ErrNoNode, cluster.ErrNoStore on a worker, clusterparts.ErrClosed, ctx's and the store's. The images that
// were removed before an error are returned with the error.
func (r *Registry) Prune(ctx context.Context, o PruneOptions) (images []Image, err error) {
	// stored: v0.3.0. Unlike the collector, Prune also removes the images that were stored by that release.
	err = r.call(ctx, func(ctx context.Context) error {
		unused, err := r.findUnused(ctx, "", func(*storedManifest) bool { return true })
		if err != nil {
			return err
		}

		for c, candidates := range unused {
			pruned, err := r.pruneRepository(ctx, c, candidates, o)
			images = append(images, pruned...)
			if err != nil {
				return err
			}
		}

		return nil
	})

	sortImages(images)
	if err != nil {
		return images, fmt.Errorf("registry: removing unused images: %w", err)
	}

	return images, nil
}

func (r *Registry) pruneRepository(
	ctx context.Context, c *contents, unused []*storedManifest, o PruneOptions,
) (images []Image, err error) {
	for _, m := range unused {
		images = append(images, r.describeImage(ctx, c, m))
	}
	if o.DryRun {
		return images, nil
	}

	isRemoved, err := r.deleteUnused(ctx, c, unused, true)
	return slices.DeleteFunc(images, func(img Image) bool { return !isRemoved[digest.Digest(img.Digest)] }), err
}

// refuseIfUsed guards the deletions of the distribution API. Its client may have no right to know the users' names.
func (r *Registry) refuseIfUsed(q request, findUsers func(*contents) []imageUser) error {
	c, err := r.readRepository(q.Context(), q.repository)
	if err != nil {
		return err
	}

	if users := namesOf(unfinished(findUsers(c))); len(users) > 0 {
		return refuse(http.StatusConflict, "DENIED",
			"the image is in use, by %d pods, workloads or revisions; only a server can force its removal", len(users))
	}

	return nil
}
