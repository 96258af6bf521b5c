package image

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"sync"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

// spool is a source in a temporary directory. It is filled first, and read then.
type spool struct {
	store *Store
	dir   string
	added int
	files map[digest.Digest]spooledFile

	mu sync.Mutex // held while a file moves into the store: a layer may be listed twice
}

type spooledFile struct {
	path string
	size int64
}

// withSpool calls f with an empty spool, and removes that afterwards.
func (s *Store) withSpool(f func(*spool) error) error {
	sp := &spool{store: s, dir: s.dir.newTempPath(), files: map[digest.Digest]spooledFile{}}
	if err := os.Mkdir(sp.dir, 0o700); err != nil {
		return err
	}
	defer os.RemoveAll(sp.dir) //nolint:errcheck // else Open does
	return f(sp)
}

// add makes a file of what write writes.
func (sp *spool) add(algorithm digest.Algorithm, write func(io.Writer) error) (oci.Descriptor, error) {
	sp.added++
	file, err := os.Create(filepath.Join(sp.dir, strconv.Itoa(sp.added)))
	if err != nil {
		return oci.Descriptor{}, err
	}

	digester := algorithm.Digester()
	err = write(io.MultiWriter(file, digester.Hash()))

	size, seekErr := file.Seek(0, io.SeekCurrent)
	if err := errors.Join(err, seekErr, file.Close()); err != nil {
		return oci.Descriptor{}, err
	}

	sp.files[digester.Digest()] = spooledFile{file.Name(), size}
	return oci.Descriptor{Digest: digester.Digest(), Size: size}, nil
}

func (sp *spool) addJSON(value any) (oci.Descriptor, error) {
	return sp.add(digest.Canonical, func(w io.Writer) error { return json.NewEncoder(w).Encode(value) })
}

func (sp *spool) addManifest(config oci.Descriptor, layers []oci.Descriptor) (oci.Descriptor, error) {
	config.MediaType = oci.MediaTypeImageConfig
	return sp.addJSON(oci.Manifest{
		Versioned: specs.Versioned{SchemaVersion: 2},
		MediaType: oci.MediaTypeImageManifest,
		Config:    config,
		Layers:    layers,
	})
}

func (sp *spool) find(d oci.Descriptor) (string, error) {
	file, exists := sp.files[d.Digest]
	if !exists {
		return "", invalidf("the archive has no file with the digest %s", d.Digest)
	}
	return file.path, checkBytes(d, file.size, d.Digest)
}

func (sp *spool) readDocument(_ context.Context, d oci.Descriptor, _ bool) ([]byte, error) {
	if err := checkDescriptor("a document", d, maxDocumentBytes); err != nil {
		return nil, err
	}
	path, err := sp.find(d)
	if err != nil {
		return nil, err
	}
	return os.ReadFile(path)
}

func (sp *spool) arrivedBytes(blob digest.Digest) int64 { return sp.files[blob].size }

func (sp *spool) storeBlob(_ context.Context, d oci.Descriptor) error {
	sp.mu.Lock()
	defer sp.mu.Unlock()

	path, err := sp.find(d)
	if err != nil || sp.store.dir.fileSize(blobPath(d.Digest)) >= 0 {
		return err
	}

	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	return sp.store.dir.moveInto(blobPath(d.Digest), file)
}

// namedManifest is an image in a spool, and the name that it is to get.
type namedManifest struct {
	name     imageName
	manifest oci.Descriptor // or an index
}

// importAll sets the names only when all images are unpacked.
func (sp *spool) importAll(ctx context.Context, list []namedManifest) (images []Image, err error) {
	s := sp.store
	var paths []string
	found := map[digest.Digest]resolved{}
	for _, m := range list {
		if m.name.digest != "" && m.name.digest != m.manifest.Digest {
			return nil, invalidf("%s is to be the name of %s", m.name, m.manifest.Digest)
		}
		if found[m.manifest.Digest].contents != nil {
			continue
		}

		manifest, err := sp.readDocument(ctx, m.manifest, true)
		if err != nil {
			return nil, err
		}

		found[m.manifest.Digest], err = s.cfg.resolve(ctx, sp, m.manifest.Digest, manifest)
		if err != nil {
			return nil, err
		}

		paths = append(paths, found[m.manifest.Digest].paths()...)
	}

	err = s.holding(ctx, paths, func() error {
		for _, image := range found {
			if err := s.install(ctx, sp, image, nil); err != nil {
				return err
			}
		}

		for _, m := range list {
			r := s.cfg.newRecord(m.name, m.manifest.Digest, found[m.manifest.Digest].contents)
			r.Imported = true
			if err := s.catalog.setName(r); err != nil {
				return err
			}
			img, _ := s.catalog.use(r, "") // only a lease can fail
			images = append(images, img)
		}

		return nil
	})

	return images, err
}
