package registry

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Push copies an image of Config.Images, such as one of FromBinary, into the registry. to is like "team/app:1", with or
// without [Host] before it; the default tag is "latest". Push returns the name with the digest, which never stands for
// another image. The store has only its own platform of an image: [Registry.PushArchive] keeps all platforms.
//
// Errors: *clusterparts.FieldError, image.ErrNotFound, image.ErrTooLarge, image.ErrDiskFull, ErrUnavailable, ErrNoNode,
// cluster.ErrNoStore on a worker, clusterparts.ErrClosed, ctx's and the store's.
func (r *Registry) Push(ctx context.Context, name, to string) (pinned string, err error) {
	target, err := parseTarget(to)
	if err != nil {
		return "", err
	}

	var id digest.Digest
	err = r.callWithImages(ctx, "pushing "+to, func(ctx context.Context, images blobshare.Store) error {
		id, err = r.copyFromStore(ctx, images, name, target)
		if err == nil {
			r.trimReplaced(ctx, target.repository, target.tag)
		}
		return err
	})

	if err != nil {
		return "", err
	}

	return imageName{repository: target.repository, digest: id}.String(), nil
}

func (r *Registry) copyFromStore(
	ctx context.Context, images blobshare.Store, name string, target imageName,
) (_ digest.Digest, err error) {
	reservations := r.newReservations()
	defer func() { reservations.finish(ctx, err) }()

	data, err := images.Export(ctx, name, func(ctx context.Context, id string, blob io.Reader) error {
		if err := reservations.add(ctx, digest.Digest(id)); err != nil {
			return err
		}
		return r.mountOrStoreBlob(ctx, target.repository, digest.Digest(id), blob)
	})
	if err != nil {
		return "", err
	}

	m, err := parseManifest("", data)
	if err != nil {
		return "", err
	}

	id := digest.FromBytes(data)
	if err := reservations.add(ctx, id); err != nil {
		return "", err
	}

	return id, r.storeManifest(ctx, target.repository, id, []string{target.tag}, m, data)
}

// PushArchive stores the only image of an archive under the name to, which is as for [Registry.Push]. The archive is as
// for [Registry.Import], but its own names are ignored.
//
// Errors: the errors of Import; image.ErrInvalid also for an archive with several images.
func (r *Registry) PushArchive(ctx context.Context, archive io.Reader, to string) (Image, error) {
	target, err := parseTarget(to)
	if err != nil {
		return Image{}, err
	}

	images, err := r.storeArchive(ctx, "pushing "+to, archive, &target)
	if err != nil {
		return Image{}, err
	}

	return images[0], nil
}

// Import stores all images of an archive under the names that the archive has for them, such as
// "docker.io/library/redis:7", and returns an Image for each name, without UsedBy. From then on all nodes get these
// names from the cluster, and never from the names' own registries, until [Registry.Remove]. A node that has pulled
// such a name before keeps its image for the pods whose policy is not Always. Imported images cannot be reached over
// HTTP, except the images whose names begin with [Host].
//
// The archive is a tar file as "docker save", "podman save", "ctr images export" and skopeo write it, plain or
// compressed. An index keeps its digest and all platforms that the archive has. Layers are not unpacked, so a damaged
// layer shows only when a node pulls the image. The archive is kept in the directory of Config.Images during the call.
// All names are set at once, after all images are stored.
//
// Errors: image.ErrInvalid, image.ErrTooLarge, image.ErrDiskFull, *clusterparts.FieldError, ErrUnavailable, ErrNoNode,
// cluster.ErrNoStore on a worker, clusterparts.ErrClosed, and the errors of ctx, the store and archive.
func (r *Registry) Import(ctx context.Context, archive io.Reader) ([]Image, error) {
	return r.storeArchive(ctx, "importing images", archive, nil)
}

func (r *Registry) storeArchive(
	ctx context.Context, doing string, archive io.Reader, target *imageName,
) (stored []Image, err error) {
	if archive == nil {
		return nil, &clusterparts.FieldError{Object: "registry", Path: "archive", Reason: "is nil"}
	}

	err = r.callWithImages(ctx, doing, func(ctx context.Context, images blobshare.Store) error {
		var failure error // apart from the errors of reading
		err := images.ReadArchive(ctx, archive, r.ensureRoom, func(ctx context.Context, a blobshare.Archive) {
			stored, failure = r.storeFiles(ctx, a, target)
		})
		return errors.Join(err, failure)
	})

	return stored, err
}

func (r *Registry) storeFiles(ctx context.Context, a blobshare.Archive, target *imageName) ([]Image, error) {
	reader := archiveReader{Archive: a, maxBlobBytes: r.cfg.MaxBlobBytes, results: map[digest.Digest]archiveResult{}}
	images, err := reader.readImages(target)
	if err != nil {
		return nil, err
	}

	if err := r.storeImages(ctx, a, images, reader.listDigests()); err != nil {
		return nil, err
	}

	return r.finishImages(ctx, images)
}

// storeImages sets the names only when all images are stored.
func (r *Registry) storeImages(
	ctx context.Context, a blobshare.Archive, images []namedImage, needed []digest.Digest,
) (err error) {
	reservations := r.newReservations()
	defer func() { reservations.finish(ctx, err) }()

	if err := reservations.add(ctx, needed...); err != nil {
		return err
	}

	isStored := map[string]bool{}
	for _, img := range images {
		if err := r.storeArchiveManifest(ctx, a, img.name.repository, img.archiveManifest, isStored); err != nil {
			return fmt.Errorf("storing %s: %w", img.name, err)
		}
	}

	_, err = r.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		for _, img := range images {
			if err := r.setNameTx(tx, img.name, img.id); err != nil {
				return fmt.Errorf("setting the name %s: %w", img.name, err)
			}
		}
		return nil
	})

	return err
}

func (r *Registry) setNameTx(tx *raftstore.Tx, name imageName, id digest.Digest) error {
	row, err := r.manifests.GetTx(tx, manifestKey(name.repository, id))
	if err != nil {
		return err
	}

	if name.tag == "" {
		row.Value.Pinned = true
		return r.putManifestTx(tx, name.repository, id, row.Value, nil)
	}

	return r.putManifestTx(tx, name.repository, id, row.Value, []string{name.tag})
}

// finishImages removes what the images have replaced, and describes the images.
func (r *Registry) finishImages(ctx context.Context, images []namedImage) (described []Image, err error) {
	for _, img := range images {
		if img.name.tag != "" {
			r.trimReplaced(ctx, img.name.repository, img.name.tag)
		}
	}

	all, err := r.readContents(ctx, "")
	if err != nil {
		return nil, err
	}

	for _, img := range images {
		description := Image{Digest: img.id.String()}
		if c := all[img.name.repository]; c != nil && c.manifests[img.id] != nil { // or it has been removed already
			description = r.describeImage(ctx, c, c.manifests[img.id])
		}

		description.Name = img.name.String()
		described = append(described, description)
	}

	return described, nil
}

// callWithImages is [Registry.call] for the methods that need Config.Images.
func (r *Registry) callWithImages(
	ctx context.Context, doing string, body func(context.Context, blobshare.Store) error,
) error {
	if r.cfg.Images == nil {
		return &clusterparts.FieldError{Object: "registry.Config", Path: "Images", Reason: "is required for " + doing}
	}

	err := r.call(ctx, func(ctx context.Context) error { return body(ctx, r.cfg.Images.Internals()) })
	if storedir.IsDiskFull(err) && !errors.Is(err, image.ErrDiskFull) {
		err = fmt.Errorf("%w: %w", image.ErrDiskFull, err)
	}
	if err != nil {
		return fmt.Errorf("registry: %s: %w", doing, err)
	}

	return nil
}

func (r *Registry) mountOrStoreBlob(ctx context.Context, repository string, id digest.Digest, blob io.Reader) error {
	if r.mountBlob(ctx, repository, id, func(string) bool { return true }) == nil {
		return nil
	}
	return r.storeBlob(ctx, repository, id, blob, r.cfg.MaxBlobBytes)
}
