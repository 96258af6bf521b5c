package image

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/containerd/platforms"
	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

const (
	dockerManifest  = "application/vnd.docker.distribution.manifest.v2+json"
	dockerIndex     = "application/vnd.docker.distribution.manifest.list.v2+json"
	dockerConfig    = "application/vnd.docker.container.image.v1+json"
	oldDockerConfig = "application/octet-stream"

	maxDocumentBytes = 4 << 20 // of an index, a manifest or a configuration
	maxIndexDepth    = 4
	maxLayers        = 128 // their paths must fit into the options of a mount
)

// A source has the parts of images: a repository, or an archive. What it returns has the descriptor's size and digest.
type source interface {
	readDocument(ctx context.Context, d oci.Descriptor, isManifest bool) ([]byte, error)
	// storeBlob returns once the store has the blob. The caller holds its path.
	storeBlob(ctx context.Context, d oci.Descriptor) error
	// arrivedBytes returns how much storeBlob has of a blob that is not whole yet.
	arrivedBytes(digest.Digest) int64
}

// document is a manifest or an index.
type document struct {
	SchemaVersion int
	Manifests     []oci.Descriptor
	Config        *oci.Descriptor
	Layers        []oci.Descriptor
}

func parseDocument(data []byte) (doc document, err error) {
	switch err := json.Unmarshal(data, &doc); {
	case err != nil:
		return doc, invalidf("the manifest: %v", err)
	case doc.SchemaVersion != 2:
		return doc, invalidf("the manifest has schema version %d, not 2; push the image again with a newer tool",
			doc.SchemaVersion)
	case (doc.Config == nil) == (doc.Manifests == nil):
		// With both, two programs could see different images behind one digest.
		return doc, invalidf("the manifest must have either a configuration or a list of manifests")
	}

	return doc, nil
}

// contents is an image for one platform. It does not change.
type contents struct {
	manifest, config digest.Digest
	run              oci.ImageConfig
	layers           []layer
}

type layer struct {
	blob   oci.Descriptor
	diffID digest.Digest // of the tar file in the blob
	dir    string        // in the store
}

// isUnreadable is true of a leased image whose manifest or configuration is damaged.
func (c *contents) isUnreadable() bool { return c.config == "" }

// paths lists the image's files and directories in the store.
func (c *contents) paths() []string {
	if c.isUnreadable() {
		return []string{layersDir}
	}
	paths := []string{blobPath(c.manifest), blobPath(c.config)}
	for _, l := range c.layers {
		paths = append(paths, blobPath(l.blob.Digest), l.dir)
	}
	return paths
}

func (c *contents) packedBytes() (n int64) {
	for _, l := range c.layers {
		n += l.blob.Size
	}
	return n
}

func checkDescriptor(what string, d oci.Descriptor, maxBytes int64) error {
	if d.Digest.Validate() != nil || d.Size < 0 {
		return invalidf("%s has the digest %q and the size %d", what, d.Digest, d.Size)
	}
	if d.Size > maxBytes {
		return tooLargef("%s has %d bytes, and %d are allowed", what, d.Size, maxBytes)
	}
	return nil
}

func checkBytes(d oci.Descriptor, size int64, actual digest.Digest) error {
	if size != d.Size {
		return invalidf("%s has %d bytes instead of %d", d.Digest, size, d.Size)
	}
	if actual != d.Digest {
		return invalidf("what should be %s has the digest %s", d.Digest, actual)
	}
	return nil
}

// resolved is an image whose layers have not been looked at yet.
type resolved struct {
	*contents
	documents map[digest.Digest][]byte // its manifest and configuration
}

// resolve follows the manifest or index that a name stands for to the image for the platform. It reads nothing from the
// store: who names the digest of a private image must also have its documents.
func (s *settings) resolve(ctx context.Context, from source, id digest.Digest, manifest []byte) (resolved, error) {
	doc, err := parseDocument(manifest)
	// By an index. That counts, since a cross build often leaves its own platform in the configuration.
	isChosen := false
	for depth := 0; err == nil && doc.Config == nil; depth++ {
		if depth == maxIndexDepth {
			return resolved{}, invalidf("indexes are nested more than %d deep", maxIndexDepth)
		}

		var next oci.Descriptor
		next, err = s.chooseManifest(doc.Manifests)
		if err != nil {
			break
		}

		manifest, err = from.readDocument(ctx, next, true)
		if err == nil {
			id, isChosen = next.Digest, next.Platform != nil
			doc, err = parseDocument(manifest)
		}
	}

	if err == nil {
		err = s.checkManifest(doc)
	}
	if err != nil {
		return resolved{}, err
	}

	config, err := from.readDocument(ctx, *doc.Config, false)
	if err != nil {
		return resolved{}, err
	}

	c, platform, err := s.describe(id, doc, config)
	if err != nil {
		return resolved{}, err
	}
	if !isChosen && platform.Architecture != "" && !s.canRun(platform) {
		return resolved{}, s.platformError([]string{platforms.Format(platform)})
	}

	return resolved{c, map[digest.Digest][]byte{id: manifest, c.config: config}}, nil
}

// canRun takes a configuration without a variant for any, because builders have long left it out.
func (s *settings) canRun(p oci.Platform) bool {
	return platforms.Only(s.platform).Match(p) ||
		p.Variant == "" && p.OS == s.platform.OS && p.Architecture == s.platform.Architecture
}

// chooseManifest prefers the nearest platform, and takes an entry without one last.
func (s *settings) chooseManifest(entries []oci.Descriptor) (oci.Descriptor, error) {
	matcher := platforms.Only(s.platform)
	var best *oci.Descriptor
	var others []string
	for i := range entries {
		switch e := &entries[i]; {
		case e.Platform != nil && !matcher.Match(*e.Platform):
			if e.Platform.OS != "unknown" { // an attestation
				others = append(others, platforms.Format(*e.Platform))
			}
		case best == nil || e.Platform != nil && (best.Platform == nil || matcher.Less(*e.Platform, *best.Platform)):
			best = e
		}
	}

	if best == nil {
		return oci.Descriptor{}, s.platformError(others)
	}

	return *best, checkDescriptor("a manifest", *best, maxDocumentBytes)
}

func (s *settings) platformError(offered []string) error {
	slices.Sort(offered)
	return fmt.Errorf("%w: wanted %s, found [%s]",
		ErrPlatform, s.Platform, printable(strings.Join(slices.Compact(offered), " ")))
}

func (s *settings) checkManifest(doc document) error {
	kind := doc.Config.MediaType
	if kind != oci.MediaTypeImageConfig && kind != dockerConfig && kind != oldDockerConfig {
		return invalidf("it is no container image, but an artifact of type %q", kind)
	}
	if len(doc.Layers) > maxLayers {
		return tooLargef("it has %d layers, and %d are allowed", len(doc.Layers), maxLayers)
	}

	var total int64
	for i, d := range doc.Layers {
		if err := checkDescriptor(fmt.Sprint("layer ", i+1), d, 1<<50); err != nil {
			return err
		}
		if strings.HasSuffix(d.MediaType, "+encrypted") {
			return invalidf("layer %d is encrypted", i+1)
		}
		total += d.Size
	}

	if total > s.MaxImageBytes {
		return tooLargef("its layers have %d bytes, and %d are allowed; %s", total, s.MaxImageBytes, raiseBytes)
	}

	return checkDescriptor("the configuration", *doc.Config, maxDocumentBytes)
}

// describe joins a checked manifest with its configuration.
func (s *settings) describe(id digest.Digest, doc document, configJSON []byte) (*contents, oci.Platform, error) {
	var config struct { // without the times, which some builders write wrongly
		oci.Platform
		Config oci.ImageConfig
		RootFS oci.RootFS
	}
	if err := json.Unmarshal(configJSON, &config); err != nil {
		return nil, oci.Platform{}, invalidf("the configuration: %v", err)
	}

	if len(config.RootFS.DiffIDs) != len(doc.Layers) {
		return nil, oci.Platform{}, invalidf("the manifest has %d layers, and the configuration %d",
			len(doc.Layers), len(config.RootFS.DiffIDs))
	}

	c := &contents{manifest: id, config: doc.Config.Digest, run: config.Config}
	// What a layer unpacks to depends on the layers below it, and on who its owners are on this machine. With both
	// digests in the key, a layer is shared only where they were checked against each other.
	chain := sha256.Sum256([]byte(s.owners.text))
	for i, diffID := range config.RootFS.DiffIDs {
		if diffID.Validate() != nil {
			return nil, oci.Platform{}, invalidf("the configuration has %q as the digest of layer %d", diffID, i+1)
		}
		chain = sha256.Sum256(fmt.Append(chain[:], diffID, " ", doc.Layers[i].Digest))
		c.layers = append(c.layers, layer{
			doc.Layers[i],
			diffID,
			layersDir + "/" + base64.RawURLEncoding.EncodeToString(chain[:16]),
		})
	}

	return c, config.Platform, nil
}
