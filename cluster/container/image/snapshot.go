package image

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/klauspost/compress/gzip"
	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
)

const (
	// snapshotAnnotation marks the layers that snapshots have added to an image. Its value is ofSave or "true".
	snapshotAnnotation = "io.github.clusterparts.snapshot"
	ofSave             = "save"
	// formAnnotation says more of a save's layer: ofOneLayer is blobshare.Save.IsCounted, and ofPack also means that
	// the layer has nothing but packFile.
	formAnnotation = "io.github.clusterparts.save"
	ofOneLayer     = "counted"
	ofPack         = "packed"
	// maxSnapshotLayers is how many of those an image may have. Each slows lookups, and keeps files that were replaced.
	maxSnapshotLayers = 16
	// maxSnapshotExpansion keeps a layer within the default of Config.MaxExpansion, also where a small file takes a
	// whole block.
	maxSnapshotExpansion = 50
)

// changes is what some directories in the form of overlayfs add to others. Both lists begin with the lowest.
type changes struct {
	layers, base []string
	owners       idMaps
	limit        allowance
	mayPack      bool // changes that fit no ordinary layer become a packFile

	// These are as in blobshare.Container.
	mountPoints  []string
	firstID, ids uint32
}

// snapshot is one call of SendSnapshot.
type snapshot struct {
	*spool
	container blobshare.Container
	base      *contents
	below     []layer // those of the base that the changes do not include
	isPacked  bool    // the highest layer has a packFile
}

func (s sharedStore) SendSnapshot(ctx context.Context, c blobshare.Container, registry io.ReadWriter) error {
	return s.call(ctx, "making a snapshot", func(ctx context.Context) error {
		base, release, err := s.catalog.findBase(c)
		if err != nil {
			return err
		}
		defer release()

		return s.withSpool(func(sp *spool) error {
			snap := &snapshot{spool: sp, container: c, base: base, below: base.layers}
			if c.IsSave || c.HasUnpackedSave {
				snap.below = withoutLastSave(base.layers)
			}

			offer, err := snap.build(ctx)
			if err != nil {
				return err
			}

			c.Reach("packed")
			return snap.send(ctx, offer, registry)
		})
	})
}

func withoutLastSave(layers []layer) []layer {
	if n := len(layers); n > 0 && layers[n-1].blob.Annotations[snapshotAnnotation] == ofSave {
		return layers[:n-1]
	}
	return layers
}

// findBase returns the image that a container runs, whose name may have moved on, and holds its files.
func (c *catalog) findBase(container blobshare.Container) (base *contents, release func(), err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	var found []*contents
	for _, leased := range c.leases[container.Lease] {
		if leased.isUnreadable() {
			continue
		}

		layers := c.image(&record{contents: leased}).Layers
		if container.HasUnpackedSave {
			layers = layers[:len(withoutLastSave(leased.layers))]
		}
		if slices.Equal(layers, container.Layers) {
			found = append(found, leased)
		}
	}

	if len(found) > 1 { // the pod has images that differ only in their configurations
		isIndex := func(r *record) bool { return r.Digest == container.Image }
		found = slices.DeleteFunc(found, func(leased *contents) bool {
			return leased.manifest != container.Image && !c.hasName(leased, isIndex)
		})
	}

	if len(found) != 1 {
		return nil, nil, fmt.Errorf("the container's image is %w in the store", ErrNotFound)
	}
	if container.MustBePublic && !c.hasName(found[0], func(r *record) bool { return r.admits(nil) }) {
		return nil, nil, blobshare.ErrPrivate
	}

	return found[0], c.addHolds(found[0].paths()), nil
}

// hasName is called with mu held.
func (c *catalog) hasName(image *contents, matches func(*record) bool) bool {
	for _, r := range c.names {
		if r.Manifest == image.manifest && matches(r) {
			return true
		}
	}
	return false
}

// build puts the blobs that the base lacks into the spool.
func (s *snapshot) build(ctx context.Context) (offer blobshare.Offer, err error) {
	top, err := s.addLayer(ctx, s.containerChanges(), s.container.Freeze)
	if err != nil {
		return offer, err
	}
	if s.container.IsSave {
		top.blob.Annotations[snapshotAnnotation] = ofSave
	}
	if s.isPacked {
		top.blob.Annotations[formAnnotation] = ofPack
	} else if s.container.IsSave && len(s.container.Layers) == len(s.below) {
		top.blob.Annotations[formAnnotation] = ofOneLayer
	}

	kept := countKeptLayers(s.below)
	layers := slices.Clone(s.below[:kept])
	if kept < len(s.below) {
		merged, err := s.mergeLayersFrom(ctx, kept)
		if err != nil {
			return offer, fmt.Errorf("merging the image's highest layers: %w", err)
		}
		layers = append(layers, merged)
	}

	rootFS := oci.RootFS{Type: "layers"}
	for _, l := range append(layers, top) {
		offer.Layers = append(offer.Layers, asOCILayer(l.blob))
		rootFS.DiffIDs = append(rootFS.DiffIDs, l.diffID)
	}

	offer.Config, err = s.addConfig(rootFS, kept < len(s.base.layers))
	if err != nil {
		return offer, fmt.Errorf("writing the configuration: %w", err)
	}

	return offer, nil
}

func (s *snapshot) containerChanges() changes {
	c := s.container
	limit := allowance{c.MaxBytes, tooLargef("the container's changes have more than MaxBytes, %d", c.MaxBytes)}
	if ofImage := s.imageAllowance(); ofImage.bytes < limit.bytes {
		limit = ofImage
	}

	// What is mounted at an image's VOLUME is that directory itself.
	mountPoints := slices.Clone(c.MountPoints)
	for volume := range s.base.run.Volumes {
		mountPoints = slices.DeleteFunc(mountPoints, func(name string) bool { return name == path.Join("/", volume) })
	}

	return changes{
		layers:      append(slices.Clone(c.Layers[len(s.below):]), c.Upper),
		base:        c.Layers[:len(s.below)],
		owners:      s.store.cfg.owners,
		limit:       limit,
		mayPack:     c.IsSave && len(s.below) > 0,
		mountPoints: mountPoints,
		firstID:     c.FirstID,
		ids:         c.IDs,
	}
}

// imageAllowance is what Config.MaxImageBytes leaves for the changes. The layer will be on the disk packed and
// unpacked, where a name may take twice what it counts here.
func (s *snapshot) imageAllowance() allowance {
	room := s.store.cfg.MaxImageBytes
	for _, l := range s.below {
		state, _ := s.store.catalog.layer(l.dir)
		room -= l.blob.Size + state.bytes
	}

	return allowance{room / 3, tooLargef("this node might not pull so large an image; %s", raiseBytes)}
}

// countKeptLayers returns how many layers of its base a snapshot takes as they are. It merges the others into one.
func countKeptLayers(layers []layer) int {
	original := len(layers)
	for original > 0 && layers[original-1].blob.Annotations[snapshotAnnotation] != "" {
		original--
	}

	if len(layers) < maxLayers && len(layers)-original < maxSnapshotLayers {
		return len(layers)
	}

	return min(original, maxLayers-2)
}

func (s *snapshot) mergeLayersFrom(ctx context.Context, first int) (layer, error) {
	c := changes{
		layers: s.container.Layers[first:len(s.below)],
		base:   s.container.Layers[:first],
		owners: s.store.cfg.owners,
		limit:  allowance{s.store.cfg.MaxImageBytes, tooLargef("%s", raiseBytes)},
	}

	return s.addLayer(ctx, c, func(ctx context.Context, read func(context.Context) error) error { return read(ctx) })
}

// addLayer only copies within freeze. Digests and compression take longer, and come afterwards.
func (s *snapshot) addLayer(
	ctx context.Context, c changes, freeze func(context.Context, func(context.Context) error) error,
) (layer, error) {
	plain, err := os.Create(filepath.Join(s.dir, "layer"))
	if err != nil {
		return layer{}, err
	}
	defer os.Remove(plain.Name()) //nolint:errcheck // it goes with the spool
	defer plain.Close()

	var size int64
	err = freeze(ctx, func(ctx context.Context) (err error) {
		size, err = s.copyChanges(ctx, c, plain)
		return err
	})
	if err != nil {
		return layer{}, err
	}

	// A store would take a layer that is mostly zeros for a bomb. Huffman codes alone leave at least an eighth.
	l, err := s.compressLayer(ctx, plain, gzip.BestSpeed)
	if err == nil && size > maxSnapshotExpansion*l.blob.Size {
		return s.compressLayer(ctx, plain, gzip.HuffmanOnly)
	}

	return l, err
}

// copyChanges writes nothing before it has checked the size.
func (s *snapshot) copyChanges(ctx context.Context, c changes, to io.Writer) (size int64, err error) {
	size, err = c.walk(ctx, nil)
	if err != nil && c.mayPack && ctx.Err() == nil {
		return s.copyPacked(ctx, c, to)
	} else if err != nil {
		return 0, err
	}
	if err := s.store.makeRoom(ctx, 2*size); err != nil {
		return 0, err
	}

	buffered := bufio.NewWriterSize(to, 64<<10)
	size, err = c.walk(ctx, buffered)
	if err != nil {
		return 0, err
	}

	return size, buffered.Flush()
}

func (s *snapshot) compressLayer(ctx context.Context, plain io.ReaderAt, level int) (layer, error) {
	diffID := digest.Canonical.Digester()
	blob, err := s.add(digest.Canonical, func(w io.Writer) error {
		buffered := bufio.NewWriterSize(w, 256<<10)
		packer, _ := gzip.NewWriterLevel(buffered, level) // the level is valid
		content := contextReader{ctx, io.NewSectionReader(plain, 0, 1<<62)}

		_, err := io.Copy(io.MultiWriter(packer, diffID.Hash()), content)
		return errors.Join(err, packer.Close(), buffered.Flush())
	})

	blob.MediaType = oci.MediaTypeImageLayerGzip
	blob.Annotations = map[string]string{snapshotAnnotation: "true"}
	return layer{blob: blob, diffID: diffID.Digest()}, err
}

// asOCILayer describes a layer for an OCI manifest, in which other tools accept none of Docker's types.
func asOCILayer(blob oci.Descriptor) oci.Descriptor {
	mediaType := oci.MediaTypeImageLayer
	if strings.HasSuffix(blob.MediaType, "gzip") {
		mediaType = oci.MediaTypeImageLayerGzip
	} else if strings.HasSuffix(blob.MediaType, "zstd") {
		mediaType = oci.MediaTypeImageLayerZstd
	}

	return oci.Descriptor{MediaType: mediaType, Digest: blob.Digest, Size: blob.Size, Annotations: blob.Annotations}
}

// addConfig takes the base's configuration, so nothing of the pod gets into the image.
func (s *snapshot) addConfig(rootFS oci.RootFS, isMerged bool) (oci.Descriptor, error) {
	file, err := os.Open(s.store.dir.abs(blobPath(s.base.config)))
	if err != nil {
		return oci.Descriptor{}, err
	}
	defer file.Close()

	var config map[string]any
	decoder := json.NewDecoder(file)
	decoder.UseNumber()
	if err := decoder.Decode(&config); err != nil || config == nil {
		return oci.Descriptor{}, invalidf("the configuration of the container's image is no JSON object")
	}

	now := time.Now().UTC()
	config["created"] = now
	config["rootfs"] = rootFS

	// An index may have overruled the platform that a cross build has left here, and a snapshot has no index.
	text := func(key string) string { value, _ := config[key].(string); return value }
	stated := oci.Platform{OS: text("os"), Architecture: text("architecture"), Variant: text("variant")}
	if own := s.store.cfg.platform; !s.store.cfg.canRun(stated) {
		config["os"], config["architecture"], config["variant"] = own.OS, own.Architecture, own.Variant
	}

	// A history is optional, but must have an entry for each layer.
	if history, _ := config["history"].([]any); len(history) > 0 && !isMerged {
		config["history"] = append(history, oci.History{Created: &now, CreatedBy: "snapshot"})
	} else {
		delete(config, "history")
	}

	return s.addJSON(config)
}

func (s *snapshot) send(ctx context.Context, offer blobshare.Offer, registry io.ReadWriter) error {
	if err := blobshare.WriteMessage(registry, offer); err != nil {
		return fmt.Errorf("offering the image to the registry: %w", err)
	}

	var wanted blobshare.Wanted
	if err := blobshare.ReadMessage(registry, &wanted); err != nil {
		return fmt.Errorf("reading the registry's answer: %w", err)
	}

	s.container.Reach("offered")
	for _, id := range wanted.Blobs {
		if err := s.sendBlob(ctx, id, registry); err != nil {
			return fmt.Errorf("sending %.80s: %w", id, err)
		}
	}

	s.container.Reach("sent")
	return nil
}

func (s *snapshot) sendBlob(ctx context.Context, id digest.Digest, to io.Writer) error {
	name := s.files[id].path
	if slices.ContainsFunc(s.base.layers, func(l layer) bool { return l.blob.Digest == id }) {
		name = s.store.dir.abs(blobPath(id))
	}
	if name == "" {
		return ErrNotFound
	}

	file, err := os.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()

	_, err = io.Copy(to, contextReader{ctx, file})
	return err
}
