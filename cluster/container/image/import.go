package image

import (
	"archive/tar"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
)

const (
	maxArchiveEntries = 20_000
	maxArchiveNames   = 1000
)

// ImportOptions are the optional arguments of [Store.Import].
type ImportOptions struct {
	// Name is given to the image in place of the names in the archive, which must then have only one image.
	Name string
}

// Import reads the images of a tar file as "docker save", "podman save", "ctr images export" and skopeo write it: in
// Docker's form or as an OCI layout, plain or compressed with gzip or zstd. Import returns an Image for each name; a
// name that the store had is replaced. From then on Pull returns these images whatever its policy, and the images stay
// until [Store.Remove].
//
// No name is set before all images are unpacked. If the disk fails among the names, the images whose names are set are
// returned with the error. ctx and Close take effect between two reads of archive.
//
// Errors: ErrInvalid, ErrPlatform, ErrTooLarge, ErrDiskFull, *clusterparts.FieldError, ctx's, and the errors of
// archive.
func (s *Store) Import(ctx context.Context, archive io.Reader, o ImportOptions) (images []Image, err error) {
	if archive == nil {
		return nil, fieldError("image", "archive", "is nil")
	}
	if o.Name != "" {
		if _, err := parseName(o.Name); err != nil {
			return nil, err
		}
	}

	err = s.call(ctx, "importing an archive", func(ctx context.Context) error {
		return s.withArchive(ctx, archive, nil, func(a *spooledArchive) error {
			entries, err := a.listImages(ctx, a.choosePlatform)
			if err != nil {
				return err
			}

			list, err := nameImages(entries, o.Name)
			if err == nil {
				images, err = a.importAll(ctx, list)
			}

			return err
		})
	})

	return images, err
}

// withArchive calls f with the files of an archive, and removes the files afterwards.
func (s *Store) withArchive(
	ctx context.Context, archive io.Reader, makeRoom blobshare.MakeRoom, f func(*spooledArchive) error,
) error {
	return s.withSpool(func(sp *spool) error {
		a := &spooledArchive{spool: sp, byPath: map[string]oci.Descriptor{}, links: map[string]string{}}
		a.makeRoom = makeRoom
		if err := a.read(ctx, archive); err != nil {
			return err
		}
		return f(a)
	})
}

// spooledArchive has the files of an archive. Their paths never reach the file system.
type spooledArchive struct {
	*spool
	byPath map[string]oci.Descriptor
	links  map[string]string // Docker writes a layer that comes twice as a symbolic link

	makeRoom blobshare.MakeRoom // may be nil
}

// archiveInput counts what is read, and tells the reader's errors from those of the format.
type archiveInput struct {
	io.Reader
	bytes int64
	err   error
}

func (in *archiveInput) Read(p []byte) (int, error) {
	n, err := in.Reader.Read(p)
	in.bytes += int64(n)
	if err != nil && err != io.EOF {
		in.err = err
	}
	return n, err
}

func (a *spooledArchive) read(ctx context.Context, archive io.Reader) error {
	in := &archiveInput{Reader: contextReader{ctx, archive}}
	plain, err := decompress(in)
	if err == nil {
		defer plain.Close()
		err = a.readEntries(ctx, tar.NewReader(contextReader{ctx, plain}), in)
	}

	switch {
	case in.err != nil:
		return in.err
	case err == nil || isFinal(err) || errors.As(err, new(*fs.PathError)):
		return err
	case errors.Is(err, io.ErrUnexpectedEOF):
		return invalidf("the archive is cut short after %d bytes", in.bytes)
	}

	return invalidf("it is not a tar file, plain or compressed with gzip or zstd: %v", err)
}

func (a *spooledArchive) readEntries(ctx context.Context, entries *tar.Reader, in *archiveInput) error {
	cfg, written := &a.store.cfg, int64(0)
	copyEntry := func(w io.Writer) error {
		if a.makeRoom != nil {
			w = a.makeRoom.Guard(ctx, a.dir, w)
		}

		for {
			n, err := io.CopyN(w, entries, 4<<20)
			written += n
			switch {
			case written > cfg.expansionLimit(in.bytes):
				return tooLargef("%d bytes of the archive unpack to %d; %s", in.bytes, written, raiseExpansion)
			case errors.Is(err, io.EOF):
				return nil
			case err != nil:
				return err
			}
		}
	}

	for range maxArchiveEntries {
		h, err := entries.Next()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case h.Size > cfg.MaxImageBytes-written:
			return tooLargef("the archive has more than %d bytes; %s", cfg.MaxImageBytes, raiseBytes)
		case len(h.Name)+len(h.Linkname) > 1024:
			return invalidf("the archive has a path of %d bytes", len(h.Name)+len(h.Linkname))
		}

		switch name := path.Join("/", h.Name); h.Typeflag {
		case tar.TypeSymlink:
			a.links[name] = path.Join(path.Dir(name), h.Linkname)
		case tar.TypeLink:
			a.links[name] = path.Join("/", h.Linkname)
		case tar.TypeReg, tar.TypeGNUSparse:
			if err := a.store.makeRoom(ctx, h.Size); err != nil {
				return err
			}

			algorithm := digest.Algorithm(path.Base(path.Dir(name))) // blobs/sha512/…
			if !algorithm.Available() {
				algorithm = digest.Canonical
			}

			a.byPath[name], err = a.add(algorithm, copyEntry)
			if err != nil {
				return err
			}
		}
	}

	return tooLargef("the archive has more than %d entries", maxArchiveEntries)
}

func (a *spooledArchive) lookUp(name string) (oci.Descriptor, error) {
	at := path.Join("/", name)
	for range 8 {
		if d, exists := a.byPath[at]; exists {
			return d, nil
		}
		at = a.links[at]
	}
	return oci.Descriptor{}, invalidf("the archive has no file %q", name)
}

func (a *spooledArchive) readJSON(ctx context.Context, name string, into any) error {
	d, err := a.lookUp(name)
	if err != nil {
		return err
	}

	data, err := a.readDocument(ctx, d, false)
	if err == nil {
		if json.Unmarshal(data, into) != nil {
			return invalidf(`%s is neither as "docker save" writes it nor as in an OCI layout`, name)
		}
	}

	return err
}

// archiveEntry is an image, and one name that its archive has for it, or "".
type archiveEntry struct {
	manifest oci.Descriptor
	name     string
}

// platformMerger returns what a name stands for that a layout has once for each platform.
type platformMerger func(context.Context, []oci.Descriptor) (oci.Descriptor, error)

func (a *spooledArchive) choosePlatform(_ context.Context, manifests []oci.Descriptor) (oci.Descriptor, error) {
	return a.store.cfg.chooseManifest(manifests)
}

func (a *spooledArchive) listImages(ctx context.Context, merge platformMerger) ([]archiveEntry, error) {
	if _, err := a.lookUp(oci.ImageIndexFile); err == nil {
		return a.listLayout(ctx, merge)
	}
	if _, err := a.lookUp("manifest.json"); err == nil {
		return a.listDockerArchive(ctx)
	}
	return nil,
		invalidf(`the archive has neither index.json nor manifest.json; "docker save" writes such a file, "docker export" does not`)
}

func (a *spooledArchive) listLayout(ctx context.Context, merge platformMerger) (entries []archiveEntry, err error) {
	var index oci.Index
	if err := a.readJSON(ctx, oci.ImageIndexFile, &index); err != nil {
		return nil, err
	}

	byPlatform := map[string][]oci.Descriptor{} // by name
	for _, d := range index.Manifests {
		name := d.Annotations["io.containerd.image.name"]
		if ref := d.Annotations[oci.AnnotationRefName]; name == "" && strings.ContainsAny(ref, "/:") {
			// Else it is only a tag.
			name = ref
		}

		switch {
		case name == "" && (d.ArtifactType != "" || d.Annotations["io.containerd.manifest.subject"] != ""):
			// A signature.
		case d.Platform != nil:
			byPlatform[name] = append(byPlatform[name], d)
		default:
			entries = append(entries, archiveEntry{d, name})
		}
	}

	for _, name := range slices.Sorted(maps.Keys(byPlatform)) {
		d, err := merge(ctx, byPlatform[name])
		if err != nil {
			return nil, err
		}
		entries = append(entries, archiveEntry{d, name})
	}

	return entries, nil
}

func (a *spooledArchive) listDockerArchive(ctx context.Context) (entries []archiveEntry, err error) {
	var images []struct {
		Config           string
		RepoTags, Layers []string
	}
	if err := a.readJSON(ctx, "manifest.json", &images); err != nil {
		return nil, err
	}

	for _, image := range images {
		if len(entries) > maxArchiveNames || len(image.Layers) > maxLayers {
			return nil, tooLargef("the archive has more than %d names, or an image of more than %d layers",
				maxArchiveNames, maxLayers)
		}

		config, err := a.lookUp(image.Config)
		if err != nil {
			return nil, err
		}

		layers := make([]oci.Descriptor, len(image.Layers))
		for i, name := range image.Layers {
			layers[i], err = a.lookUp(name)
			if err != nil {
				return nil, err
			}
			layers[i].MediaType = oci.MediaTypeImageLayer
		}

		manifest, err := a.addManifest(config, layers)
		if err != nil {
			return nil, err
		}
		if len(image.RepoTags) == 0 {
			image.RepoTags = []string{""}
		}

		for _, name := range image.RepoTags {
			entries = append(entries, archiveEntry{manifest, name})
		}
	}

	return entries, nil
}

// nameImages gives the entries their own names, or the only image that of ImportOptions.
func nameImages(entries []archiveEntry, override string) (list []namedManifest, err error) {
	switch {
	case len(entries) == 0:
		return nil, invalidf("the archive has no image")
	case len(entries) > maxArchiveNames:
		return nil, tooLargef("the archive has more than %d names", maxArchiveNames)
	case override != "":
		for _, e := range entries {
			if e.manifest.Digest != entries[0].manifest.Digest {
				return nil, fieldError("image.ImportOptions", "Name",
					"is for an archive with one image, and this has several")
			}
		}
		entries = []archiveEntry{{entries[0].manifest, override}}
	}

	for _, e := range entries {
		if e.name == "" {
			return nil, fieldError("image.ImportOptions", "Name",
				"is required, because the archive has an image without a full name")
		}
		name, err := parseName(e.name)
		if err != nil {
			return nil, invalidf("the archive has the name %q", e.name)
		}
		list = append(list, namedManifest{name, e.manifest})
	}

	return list, nil
}
