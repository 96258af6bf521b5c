package image

import (
	"context"
	"encoding/json"
	"io"
	"io/fs"
	"os"
	"slices"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
)

func (s sharedStore) ReadArchive(
	ctx context.Context, archive io.Reader, makeRoom blobshare.MakeRoom, use func(context.Context, blobshare.Archive),
) error {
	return s.call(ctx, "reading the archive", func(ctx context.Context) error {
		return s.withArchive(ctx, archive, makeRoom, func(a *spooledArchive) error {
			entries, err := a.listImages(ctx, a.joinPlatforms)
			switch {
			case err != nil:
				return err
			case len(entries) == 0:
				return invalidf("the archive has no image")
			case len(entries) > maxArchiveNames:
				return tooLargef("the archive has more than %d names", maxArchiveNames)
			}

			shared := blobshare.Archive{Open: a.openFile}
			for _, e := range entries {
				shared.Images = append(shared.Images, blobshare.ArchiveImage{Name: e.name, Manifest: e.manifest})
			}

			use(ctx, shared)
			return nil
		})
	})
}

// joinPlatforms returns an index of the manifests that a layout lists under one name. If the layout has nothing else,
// that is its own index, whose digest the builder may have printed.
func (a *spooledArchive) joinPlatforms(ctx context.Context, manifests []oci.Descriptor) (oci.Descriptor, error) {
	if len(manifests) == 1 {
		return manifests[0], nil
	}

	var whole struct{ Manifests []json.RawMessage }
	if err := a.readJSON(ctx, oci.ImageIndexFile, &whole); err != nil {
		return oci.Descriptor{}, err
	}
	if len(whole.Manifests) == len(manifests) {
		return a.lookUp(oci.ImageIndexFile)
	}

	return a.addJSON(oci.Index{
		Versioned: specs.Versioned{SchemaVersion: 2},
		MediaType: oci.MediaTypeImageIndex,
		Manifests: slices.Clone(manifests),
	})
}

func (sp *spool) openFile(id digest.Digest) (*os.File, error) {
	file, exists := sp.files[id]
	if !exists {
		return nil, fs.ErrNotExist
	}
	return os.Open(file.path)
}
