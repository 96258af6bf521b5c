package image

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/opencontainers/go-digest"
)

// loadCatalog reads the directory. A name that is damaged is removed; any other error changes nothing.
func loadCatalog(dir directory, cfg *settings) (*catalog, error) {
	if err := dir.checkXattrs(cfg.owners); err != nil {
		return nil, err
	}

	l := catalogLoader{cfg: cfg, images: map[digest.Digest]*contents{}, catalog: &catalog{
		dir:       dir,
		userXattr: cfg.owners.isUserNamespace(),
		names:     map[imageName]*record{},
		leases:    map[string]map[digest.Digest]*contents{},
		layers:    map[string]layerState{},
		holds:     map[string]int{},
	}}

	for sub, load := range map[string]func(path string) error{
		namesDir:  l.loadName,
		leasesDir: l.loadLease,
		layersDir: l.loadLayer,
	} {
		paths, err := dir.list(sub)
		if err != nil {
			return nil, err
		}

		for _, path := range paths {
			err := load(path)
			if isDamage(err) {
				cfg.Logger.Warn("forgetting a damaged image", "file", dir.abs(path), "error", err)
				err = dir.removeFile(path)
			}
			if err != nil {
				return nil, err
			}
		}
	}

	return l.catalog, nil
}

type catalogLoader struct {
	*catalog
	cfg    *settings
	images map[digest.Digest]*contents // by manifest
}

func (l *catalogLoader) loadName(path string) error {
	info, err := os.Stat(l.dir.abs(path))
	if err != nil {
		return err
	}

	data, err := os.ReadFile(l.dir.abs(path))
	if err != nil {
		return err
	}

	r := &record{lastUsed: info.ModTime()}
	if err = json.Unmarshal(data, r); err == nil {
		r.name, err = parseName(r.Name)
	}

	if err != nil || namePath(r.name) != path {
		return invalidf("the record cannot be read")
	}

	r.contents, err = l.loadContents(r.Manifest)
	if err != nil {
		return fmt.Errorf("%s: %w", r.Name, err)
	}

	l.names[r.name] = r
	l.count(r.contents.paths(), 1)
	return nil
}

func isDamage(err error) bool { return errors.Is(err, ErrInvalid) || errors.Is(err, fs.ErrNotExist) }

func (l *catalogLoader) loadLease(path string) error {
	lease, file, _ := strings.Cut(filepath.Base(path), "@")
	id := digest.Digest(strings.Replace(file, "-", ":", 1))
	if id.Validate() != nil {
		return invalidf("it is no lease")
	}

	image, err := l.loadContents(id)
	if isDamage(err) { // a container may run on it
		l.cfg.Logger.Warn("no layer is deleted until a damaged image is released", "lease", lease, "error", err)
		image, err = &contents{manifest: id}, nil
	}

	if err == nil {
		l.addLease(lease, image)
	}

	return err
}

func (l *catalogLoader) loadLayer(dir string) error {
	if bytes, isMarked := l.dir.readLayerMark(dir); isMarked {
		l.layers[dir] = layerState{bytes, true}
	}
	return nil
}

// loadContents applies no limit of the Config: what is stored stays, whatever has changed there.
func (l *catalogLoader) loadContents(id digest.Digest) (*contents, error) {
	if image := l.images[id]; image != nil {
		return image, nil
	}

	manifest, err := l.readBlob(id)
	if err != nil {
		return nil, err
	}

	doc, err := parseDocument(manifest)
	if err != nil || doc.Config == nil {
		return nil, invalidf("%s is no manifest", id)
	}

	config, err := l.readBlob(doc.Config.Digest)
	if err != nil {
		return nil, err
	}

	l.images[id], _, err = l.cfg.describe(id, doc, config)
	return l.images[id], err
}

func (l *catalogLoader) readBlob(id digest.Digest) ([]byte, error) {
	if id.Validate() != nil {
		return nil, invalidf("%q is no digest", id)
	}
	data, err := os.ReadFile(l.dir.abs(blobPath(id)))
	if err == nil && id.Algorithm().FromBytes(data) != id {
		err = invalidf("%s has changed on disk", id)
	}
	return data, err
}
