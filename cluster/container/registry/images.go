package registry

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/containerd/platforms"
	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/raftstore"
)

// Image describes an image of the registry, under one name.
type Image struct {
	// Name is the full name as a pod has it: "registry.cluster.local/app:1", or "docker.io/library/redis:7" for an
	// imported image. The name of an image without a tag ends in "@" and the digest.
	Name string
	// Digest identifies the manifest or the index.
	Digest string
	// Platforms are the platforms that the registry has of the image, such as "linux/arm64". Platforms is empty for an
	// artifact, and if no server has the image's files.
	Platforms []string
	// Bytes is the size of one copy of all platforms, including the blobs that other images share.
	Bytes int64
	// Copies is the number of servers that are up and have the image, counted for the blob with the fewest copies. The
	// registry keeps three copies, or one on each server if there are fewer servers. A file that a server has lost
	// counts until that server's next sweep: for seconds after the server's start, and else for up to a minute.
	Copies int
	// Pushed is when the image was last pushed, by a server's clock. Pushed is zero if that is not known.
	Pushed time.Time
	// UsedBy names the pods, workloads and revisions of workloads that name the image, and the pods that may still run
	// the image by a tag that has moved. An entry is a text for people, such as "pod default/web-0".
	UsedBy []string
	// Damaged means that a row of the image in the store cannot be read. The image cannot be pulled, and the other
	// fields may be incomplete. The next sweep rebuilds the row of a manifest, if a server has the manifest's file.
	// Otherwise push the image again, or call [Registry.Remove]. Until then no image of that repository is collected or
	// pruned, and the files of all removed images may stay.
	Damaged bool
}

// stored: v0.3.0. That release did not record Image.Pushed.

// List returns the pushed and imported images in the order of their names: an Image for each tag, and an Image for each
// image without a tag. The platforms of an index and signatures have no entries of their own.
//
// Errors: ErrNoNode, cluster.ErrNoStore on a worker, clusterparts.ErrClosed, ctx's and the store's.
func (r *Registry) List(ctx context.Context) (images []Image, err error) {
	err = r.call(ctx, func(ctx context.Context) error {
		all, err := r.readContents(ctx, "")
		if err != nil {
			return err
		}
		if err := r.addUses(ctx, all); err != nil {
			return err
		}

		for _, c := range all {
			for _, name := range c.damagedTags() {
				users := namesOf(c.uses.byTag[name.tag])
				images = append(images, Image{Name: name.String(), UsedBy: users, Damaged: true})
			}

			for _, m := range c.manifests {
				if m.isPart && !m.isNamed() {
					continue
				}

				img := r.describeImage(ctx, c, m)
				if len(m.currentTags) == 0 {
					images = append(images, img)
				}
				for _, tag := range m.currentTags {
					img.Name = imageName{repository: c.repository, tag: tag}.String()
					images = append(images, img)
				}
			}
		}

		return ctx.Err()
	})

	if err != nil {
		return nil, fmt.Errorf("registry: listing the images: %w", err)
	}

	sortImages(images)
	return images, nil
}

func sortImages(images []Image) {
	slices.SortFunc(images, func(a, b Image) int { return cmp.Compare(a.Name, b.Name) })
}

// describeImage names the image by its digest. It leaves out what cannot be read, so that a broken image is listed too.
func (r *Registry) describeImage(ctx context.Context, c *contents, m *storedManifest) Image {
	img := Image{
		Name:      imageName{repository: c.repository, digest: m.id}.String(),
		Digest:    m.id.String(),
		Platforms: r.readPlatforms(ctx, c, m.id),
		Copies:    r.countCopies(ctx, m),
		Pushed:    m.Pushed,
		Damaged:   m.hasDamage(),
	}

	users := c.usersOf(m)
	isCounted := map[digest.Digest]bool{}
	for part := range withParts(m) {
		users = append(users, c.uses.byDigest[part.id]...)
		for _, id := range part.Blobs {
			if row, err := r.blobs.Get(ctx, id.String(), raftstore.Local()); err == nil && !isCounted[id] {
				isCounted[id] = true
				img.Bytes += row.Value.Size
			}
		}
	}

	img.UsedBy = namesOf(users)
	return img
}

// countCopies returns 0 if a row cannot be read.
func (r *Registry) countCopies(ctx context.Context, m *storedManifest) int {
	nodes, err := r.readNodes(ctx)
	if err != nil {
		return 0
	}

	copies := len(nodes)
	for part := range withParts(m) {
		for _, id := range part.Blobs {
			row, err := r.blobs.Get(ctx, id.String(), raftstore.Local())
			if err != nil {
				return 0
			}
			copies = min(copies, len(nodes.up(row.Value.Holders)))
		}
	}

	return copies
}

func (r *Registry) readPlatforms(ctx context.Context, c *contents, id digest.Digest) (names []string) {
	isSeen := map[digest.Digest]bool{}
	for queue := []oci.Descriptor{{Digest: id}}; len(queue) > 0; queue = queue[1:] {
		d := queue[0]
		if isSeen[d.Digest] || c.manifests[d.Digest] == nil {
			continue
		}
		isSeen[d.Digest] = true

		var m manifest
		if d.Platform == nil && r.readJSON(ctx, d.Digest, &m) {
			queue = append(queue, m.Manifests...)
		}
		if m.Config != nil {
			r.readJSON(ctx, m.Config.Digest, &d.Platform)
		}

		if isRunnable(d.Platform) {
			names = append(names, platforms.Format(*d.Platform))
		}
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// isRunnable is false of artifacts, and of the attestations that builders add to an index.
func isRunnable(p *oci.Platform) bool { return p != nil && p.OS != "" && p.OS != "unknown" }

// readJSON reports whether it could decode a manifest or a configuration.
func (r *Registry) readJSON(ctx context.Context, id digest.Digest, into any) bool {
	data, err := r.readManifest(ctx, id, raftstore.Local())
	return err == nil && json.Unmarshal(data, into) == nil
}
