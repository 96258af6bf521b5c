package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
)

// maxArchiveManifestBytes bounds the manifests of an archive together, since all are in memory.
const maxArchiveManifestBytes = 64 << 20

// errIncomplete means that an archive lacks a file of an image. Tools save an index whole, but often with the images of
// only some platforms.
var errIncomplete = fmt.Errorf("%w: the archive is incomplete", image.ErrInvalid)

// archiveManifest is a manifest or an index whose files an archive has.
type archiveManifest struct {
	manifest
	id       digest.Digest
	data     []byte
	children []*archiveManifest // of an index
}

// archiveReader checks the images of an archive.
type archiveReader struct {
	blobshare.Archive
	maxBlobBytes  int64
	manifestBytes int64
	results       map[digest.Digest]archiveResult
}

type archiveResult struct {
	manifest *archiveManifest
	err      error
}

// readManifest returns errIncomplete for an image that lacks a file, and for an index without any whole image.
func (a *archiveReader) readManifest(d oci.Descriptor) (*archiveManifest, error) {
	if err := a.checkFile(d, maxManifestBytes); err != nil {
		return nil, err
	}

	result, isKnown := a.results[d.Digest]
	if !isKnown {
		result.manifest, result.err = a.readNewManifest(d)
		a.results[d.Digest] = result
	}

	return result.manifest, result.err
}

func (a *archiveReader) readNewManifest(d oci.Descriptor) (*archiveManifest, error) {
	a.manifestBytes += d.Size
	if a.manifestBytes > maxArchiveManifestBytes {
		return nil, fmt.Errorf("%w: the archive has more than %d bytes of manifests", image.ErrTooLarge,
			maxArchiveManifestBytes)
	}

	data, err := a.readFile(d.Digest)
	if err != nil {
		return nil, fmt.Errorf("reading manifest %s: %w", d.Digest, err)
	}

	parsed, err := parseManifest("", data)
	if err != nil {
		return nil, fmt.Errorf("reading manifest %s: %w", d.Digest, err)
	}

	m := &archiveManifest{manifest: parsed, id: d.Digest, data: data}
	if m.Config == nil {
		return m, a.readChildren(m)
	}

	for _, blob := range m.references() {
		err := a.checkFile(blob, a.maxBlobBytes)
		isExternal := errors.Is(err, errIncomplete) && len(blob.URLs) > 0
		if err != nil && !isExternal {
			return nil, err
		}
	}

	return m, nil
}

func (a *archiveReader) readChildren(index *archiveManifest) error {
	hasImage := false
	for _, d := range index.Manifests {
		child, err := a.readManifest(d)
		if errors.Is(err, errIncomplete) {
			index.isPartial = true
			continue
		}
		if err != nil {
			return err
		}

		index.children = append(index.children, child)
		hasImage = hasImage || d.Platform == nil || isRunnable(d.Platform)
	}

	if !hasImage {
		return fmt.Errorf("%w: it has no image of the index %s", errIncomplete, index.id)
	}

	return nil
}

func (a *archiveReader) readFile(id digest.Digest) ([]byte, error) {
	file, err := a.Open(id)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	return io.ReadAll(file)
}

func (a *archiveReader) checkFile(d oci.Descriptor, maxBytes int64) error {
	file, err := a.Open(d.Digest)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: it has no file with the digest %.150q", errIncomplete, d.Digest)
	}
	if err != nil {
		return fmt.Errorf("opening %s: %w", d.Digest, err)
	}
	defer file.Close()

	switch info, err := file.Stat(); {
	case err != nil:
		return fmt.Errorf("measuring %s: %w", d.Digest, err)
	case info.Size() != d.Size:
		return fmt.Errorf("%w: %s has %d bytes, not %d", image.ErrInvalid, d.Digest, info.Size(), d.Size)
	case d.Size > maxBytes:
		return fmt.Errorf("%w: %s has %d bytes, and %d are allowed", image.ErrTooLarge, d.Digest, d.Size, maxBytes)
	}

	return nil
}

// listDigests returns the manifests that have been read, and their blobs.
func (a *archiveReader) listDigests() (ids []digest.Digest) {
	for id, result := range a.results {
		if result.err != nil {
			continue
		}

		ids = append(ids, id)
		for _, d := range result.manifest.references() {
			ids = append(ids, d.Digest)
		}
	}

	slices.Sort(ids)
	return slices.Compact(ids)
}

// namedImage is an image of an archive, and the name that it is to get.
type namedImage struct {
	name imageName
	*archiveManifest
}

// readImages gives the images their own names or, with a target, the only image that name.
func (a *archiveReader) readImages(target *imageName) (images []namedImage, err error) {
	for _, entry := range a.Images {
		m, err := a.readManifest(entry.Manifest)
		if err != nil {
			return nil, err
		}

		name, err := chooseName(entry, target)
		if err != nil {
			return nil, err
		}

		i := slices.IndexFunc(images, func(other namedImage) bool { return other.name == name })
		switch {
		case i < 0:
			images = append(images, namedImage{name, m})
		case images[i].id == m.id:
		case target != nil:
			return nil, fmt.Errorf("%w: the archive has several images; import it under its own names",
				image.ErrInvalid)
		default:
			return nil, fmt.Errorf("%w: the archive has several images with the name %s", image.ErrInvalid, name)
		}
	}

	return images, nil
}

func chooseName(entry blobshare.ArchiveImage, target *imageName) (imageName, error) {
	if target != nil {
		return *target, nil
	}
	if entry.Name == "" {
		return imageName{}, fmt.Errorf("%w: the archive has an image without a full name; push it under a name",
			image.ErrInvalid)
	}

	name, err := parseName(entry.Name)
	if err != nil || name.digest != "" && name.digest != entry.Manifest.Digest {
		return imageName{}, fmt.Errorf("%w: the archive gives %s the name %.150q",
			image.ErrInvalid, entry.Manifest.Digest, entry.Name)
	}

	return name, nil
}

// storeArchiveManifest stores a manifest without a name, after all that it needs.
func (r *Registry) storeArchiveManifest(
	ctx context.Context, a blobshare.Archive, repository string, m *archiveManifest, isStored map[string]bool,
) error {
	if isStored[manifestKey(repository, m.id)] {
		return nil
	}
	isStored[manifestKey(repository, m.id)] = true

	for _, child := range m.children {
		if err := r.storeArchiveManifest(ctx, a, repository, child, isStored); err != nil {
			return err
		}
	}

	if m.Config != nil {
		for _, blob := range m.references() {
			if err := r.storeArchiveBlob(ctx, a, repository, blob.Digest); err != nil {
				return err
			}
		}
	}

	return r.storeManifest(ctx, repository, m.id, nil, m.manifest, m.data)
}

func (r *Registry) storeArchiveBlob(
	ctx context.Context, a blobshare.Archive, repository string, id digest.Digest,
) error {
	file, err := a.Open(id)
	if errors.Is(err, fs.ErrNotExist) { // a layer that may not be distributed
		return nil
	}
	if err != nil {
		return fmt.Errorf("opening %s: %w", id, err)
	}
	defer file.Close()

	return r.mountOrStoreBlob(ctx, repository, id, file)
}
