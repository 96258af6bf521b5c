package image

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

// catalog knows the names, the leases and the unpacked layers, and so which files are needed.
type catalog struct {
	dir       directory
	userXattr bool

	// namesMu is held while a record is written, so that the last one on disk is the last one in memory. It comes
	// before mu.
	namesMu sync.Mutex

	// mu is held while the empty file of a lease is made or removed, for the same reason.
	mu     sync.Mutex
	names  map[imageName]*record
	leases map[string]map[digest.Digest]*contents
	layers map[string]layerState // those that are whole
	holds  map[string]int        // by path: how many names, leases and running calls need it
}

type layerState struct {
	bytes    int64
	isMarked bool
}

// record is what a name stands for. Only lastUsed changes.
type record struct {
	Name     string        `json:"name"`
	Digest   digest.Digest `json:"digest"`
	Platform string        `json:"platform"` // of the store at that time
	Manifest digest.Digest `json:"manifest"` // for the platform
	Imported bool          `json:"imported,omitempty"`
	// Fingerprints of the credentials that may use it; none: everybody may. If a redirect has led to further logins, an
	// element has their fingerprints too, each after andAlso.
	Accepted []string `json:"accepted,omitempty"`

	name     imageName
	contents *contents
	lastUsed time.Time
}

const (
	maxAccepted = 64
	andAlso     = "+"
)

func (s *settings) newRecord(name imageName, id digest.Digest, c *contents) *record {
	return &record{
		Name:     name.String(),
		Digest:   id,
		Platform: s.Platform,
		Manifest: c.manifest,
		name:     name,
		contents: c,
		lastUsed: time.Now(),
	}
}

func (r *record) admits(credentials []Credential) bool {
	return len(r.Accepted) == 0 || slices.ContainsFunc(r.Accepted, func(accepted string) bool {
		return hasAll(credentials, accepted)
	})
}

// hasAll reports whether credentials have each fingerprint in one element of record.Accepted.
func hasAll(credentials []Credential, accepted string) bool {
	for fingerprint := range strings.SplitSeq(accepted, andAlso) {
		matches := func(c Credential) bool { return c.fingerprint() == fingerprint }
		if fingerprint != "" && !slices.ContainsFunc(credentials, matches) {
			return false
		}
	}
	return true
}

// needsOtherLogin reports whether a host behind a redirect has wanted a caller's credential for the image.
func needsOtherLogin(accepted ...string) bool {
	return slices.ContainsFunc(accepted, func(element string) bool { return strings.Contains(element, andAlso) })
}

// inherit takes over whom the registry has admitted before, if the name still stands for the same.
func (r *record) inherit(old *record) {
	switch {
	case old == nil || old.Digest != r.Digest || len(r.Accepted) == 0:
	case len(old.Accepted) == 0 || slices.Contains(old.Accepted, r.Accepted[0]):
		r.Accepted = old.Accepted
	default:
		r.Accepted = append(r.Accepted, old.Accepted[:min(len(old.Accepted), maxAccepted-1)]...)
	}
}

// count is called with mu held.
func (c *catalog) count(paths []string, change int) {
	for _, path := range paths {
		c.holds[path] += change
		if c.holds[path] == 0 {
			delete(c.holds, path)
		}
	}
}

// hold keeps paths from being deleted from now on. One may be being deleted already: look at it under its lock.
func (c *catalog) hold(paths ...string) (release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.addHolds(paths)
}

// addHolds is called with mu held, and release without.
func (c *catalog) addHolds(paths []string) (release func()) {
	c.count(paths, 1)
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.count(paths, -1)
	}
}

// giveUp reports whether nothing needs the path. If so, it stops counting as a whole layer. The caller has the path's
// lock.
func (c *catalog) giveUp(path string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.holds[path] > 0 || c.holds[filepath.Dir(path)] > 0 {
		return false
	}
	delete(c.layers, path)
	return true
}

func (c *catalog) isHeld(path string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.holds[path] > 0
}

func (c *catalog) layer(dir string) (state layerState, isWhole bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	state, isWhole = c.layers[dir]
	return state, isWhole
}

// isWhole reports whether all layers of an image are unpacked and synced.
func (c *catalog) isWhole(image *contents) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !slices.ContainsFunc(image.layers, func(l layer) bool { return !c.layers[l.dir].isMarked })
}

func (c *catalog) setLayer(dir string, state layerState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.layers[dir] = state
}

// find returns the record for a name, or nil, and holds its files. A digest is also found under the repository's tags;
// then one is preferred that admits the credentials.
func (c *catalog) find(name imageName, credentials []Credential) (r *record, release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()

	r = c.names[name]
	if name.digest != "" {
		for n, other := range c.names {
			isSame := n.registry == name.registry && n.repository == name.repository &&
				(other.Digest == name.digest || other.Manifest == name.digest)
			if isSame && (r == nil || !r.admits(credentials)) {
				r = other
			}
		}
	}

	if r == nil {
		return nil, func() {}
	}

	return r, c.addHolds(r.contents.paths())
}

// setName stores a record, whose files the caller holds. A pulled image does not replace an imported one.
func (c *catalog) setName(r *record) error {
	c.namesMu.Lock()
	defer c.namesMu.Unlock()

	c.mu.Lock()
	old := c.names[r.name]
	c.mu.Unlock()

	if old != nil && old.Imported && !r.Imported {
		return nil
	}

	r.inherit(old)
	data, _ := json.Marshal(r) // these cannot fail
	if oldData, _ := json.Marshal(old); bytes.Equal(data, oldData) {
		return nil
	}
	if err := c.dir.writeFile(namePath(r.name), data); err != nil {
		return fmt.Errorf("recording the name %s: %w", r.Name, err)
	}

	c.mu.Lock()
	c.names[r.name] = r
	c.count(r.contents.paths(), 1)
	if old != nil {
		c.count(old.contents.paths(), -1)
	}
	c.mu.Unlock()

	return c.dir.sync(namesDir) // before the old image's files can go
}

// removeName returns the paths that the name has held.
func (c *catalog) removeName(name imageName) ([]string, error) {
	return c.removeChosen(func() *record { return c.names[name] })
}

// removeOldest is removeName for the collectable name that was used least recently.
func (c *catalog) removeOldest() (name string, paths []string, err error) {
	paths, err = c.removeChosen(func() *record {
		list := c.collectable()
		if len(list) == 0 {
			return nil
		}
		oldest := slices.MinFunc(list, func(a, b *record) int { return a.lastUsed.Compare(b.lastUsed) })
		name = oldest.Name
		return oldest
	})

	return name, paths, err
}

// collectable lists the names of images that are not leased, imported or newly used under any name. It is called with
// mu held.
func (c *catalog) collectable() []*record {
	isKept := map[digest.Digest]bool{}
	for _, images := range c.leases {
		for manifest := range images {
			isKept[manifest] = true
		}
	}

	for _, r := range c.names {
		isKept[r.Manifest] = isKept[r.Manifest] || r.Imported || time.Since(r.lastUsed).Abs() < minImageAge
	}

	return slices.DeleteFunc(slices.Collect(maps.Values(c.names)), func(r *record) bool { return isKept[r.Manifest] })
}

// collectableBytes is the most that removing them would free.
func (c *catalog) collectableBytes() (total int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	counted := map[string]bool{}
	for _, r := range c.collectable() {
		total += c.bytesOf(r.contents, counted)
	}
	return total
}

// removeChosen calls choose with mu held.
func (c *catalog) removeChosen(choose func() *record) ([]string, error) {
	c.namesMu.Lock()
	defer c.namesMu.Unlock()

	c.mu.Lock()
	r := choose()
	c.mu.Unlock()

	if r == nil {
		return nil, ErrNotFound
	}

	if err := errors.Join(c.dir.removeFile(namePath(r.name)), c.dir.sync(namesDir)); err != nil {
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	delete(c.names, r.name)
	c.count(r.contents.paths(), -1)
	return r.contents.paths(), nil
}

// use notes that an image is used, whose files the caller holds, and adds it to a lease unless that is empty. A lease
// is synced only by KeepLayers: all else that it protects does not outlive the kernel.
func (c *catalog) use(r *record, lease string) (Image, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if lease != "" && c.leases[lease][r.Manifest] == nil {
		if err := os.WriteFile(c.dir.abs(leasePath(lease, r.Manifest)), nil, 0o600); err != nil {
			return Image{}, fmt.Errorf("taking the lease %s: %w", lease, err)
		}
		c.addLease(lease, r.contents)
	}

	c.touch(r.Manifest)
	r.lastUsed = time.Now()
	return c.image(r), nil
}

// addLease is called with mu held.
func (c *catalog) addLease(lease string, image *contents) {
	if c.leases[lease] == nil {
		c.leases[lease] = map[digest.Digest]*contents{}
	}
	c.leases[lease][image.manifest] = image
	c.count(image.paths(), 1)
}

// touch is called with mu held.
func (c *catalog) touch(manifest digest.Digest) {
	for _, r := range c.names {
		if r.Manifest == manifest {
			r.lastUsed = time.Now()
			// At worst it is collected early after a restart.
			_ = os.Chtimes(c.dir.abs(namePath(r.name)), time.Time{}, r.lastUsed)
		}
	}
}

func (c *catalog) release(lease string) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	for manifest, image := range c.leases[lease] {
		if err := c.dir.removeFile(leasePath(lease, manifest)); err != nil {
			return err
		}
		delete(c.leases[lease], manifest)
		c.count(image.paths(), -1)
		c.touch(manifest)
	}

	delete(c.leases, lease)
	return nil
}

func (c *catalog) leaseNames() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Keys(c.leases))
}

func (c *catalog) list() (images []Image) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.names {
		images = append(images, c.image(r))
	}
	slices.SortFunc(images, func(a, b Image) int { return cmp.Compare(a.Name, b.Name) })
	return images
}

func (c *catalog) stats() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()

	stats, counted := Stats{Images: len(c.names), Leases: len(c.leases)}, map[string]bool{}
	for _, r := range c.names {
		stats.Bytes += c.bytesOf(r.contents, counted)
	}

	for _, images := range c.leases {
		for _, image := range images {
			stats.Bytes += c.bytesOf(image, counted)
		}
	}

	return stats
}

// bytesOf adds up the blobs and layers that are not counted yet. It is called with mu held.
func (c *catalog) bytesOf(image *contents, counted map[string]bool) (total int64) {
	add := func(key string, bytes int64) {
		if !counted[key] {
			counted[key], total = true, total+bytes
		}
	}

	for _, l := range image.layers {
		add(l.blob.Digest.String(), l.blob.Size)
		add(l.dir, c.layers[l.dir].bytes)
	}

	return total
}
