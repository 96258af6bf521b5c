package registry

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	maxManifestBytes = 4 << 20
	maxReferences    = 500 // of a manifest, and tags of one push: one transaction writes the row of each
)

var errUnknownManifest = refuse(http.StatusNotFound, "MANIFEST_UNKNOWN", "the registry has no such image")

// manifest is that of an image or an artifact, or an index.
type manifest struct {
	SchemaVersion           int
	MediaType, ArtifactType string
	Config, Subject         *oci.Descriptor
	Layers, Manifests       []oci.Descriptor
	Annotations             map[string]string

	isPartial bool // an index of an archive, which may lack some of its manifests
}

func invalidManifest(format string, args ...any) error {
	return refuse(http.StatusBadRequest, "MANIFEST_INVALID", format, args...)
}

func missingReference(id digest.Digest) error {
	return refuse(http.StatusBadRequest, "MANIFEST_BLOB_UNKNOWN", "the repository lacks %s", id)
}

// parseManifest fills in MediaType.
func parseManifest(contentType string, data []byte) (m manifest, err error) {
	contentType, _, _ = strings.Cut(contentType, ";")
	switch err := json.Unmarshal(data, &m); {
	case err != nil:
		return m, invalidManifest("%.200v", err)
	case m.SchemaVersion != 2:
		return m, invalidManifest("the schema version is %d, not 2", m.SchemaVersion)
	case (m.Config == nil) == (m.Manifests == nil) || m.Config == nil && m.Layers != nil:
		// Two programs could see different images in it.
		return m, invalidManifest("it must have either a configuration and layers, or a list of manifests")
	case m.MediaType != "" && contentType != "" && m.MediaType != contentType:
		return m, invalidManifest("its mediaType is not the Content-Type")
	case len(m.Layers)+len(m.Manifests) > maxReferences:
		return m, invalidManifest("it names more than %d layers or manifests", maxReferences)
	}

	usual := oci.MediaTypeImageManifest
	if m.Config == nil {
		usual = oci.MediaTypeImageIndex
	}

	m.MediaType = cmp.Or(m.MediaType, contentType, usual)
	if !strings.HasPrefix(m.MediaType, "application/") || !strings.HasSuffix(m.MediaType, "json") ||
		len(m.MediaType) > 255 {
		return m, invalidManifest("%.100q is not the media type of a manifest", m.MediaType)
	}

	all := m.references()
	if m.Subject != nil {
		all = append(all, *m.Subject)
	}

	for _, d := range all {
		if d.Digest.Validate() != nil {
			return m, invalidManifest("%.150q is no digest", d.Digest)
		}
	}

	return m, nil
}

func (m manifest) references() []oci.Descriptor {
	if m.Config == nil {
		return slices.Clone(m.Manifests)
	}
	return append([]oci.Descriptor{*m.Config}, m.Layers...)
}

func (r *Registry) putManifest(w http.ResponseWriter, q request) error {
	data, err := io.ReadAll(io.LimitReader(q.Body, maxManifestBytes+1))
	if err != nil {
		return fmt.Errorf("receiving the manifest: %w", err)
	}
	if len(data) > maxManifestBytes {
		return refuse(http.StatusRequestEntityTooLarge, "MANIFEST_INVALID", "a manifest may have %d bytes",
			maxManifestBytes)
	}

	id, asked := digest.FromBytes(data), q.URL.Query()["tag"]
	tags := slices.Clone(asked)
	if !strings.Contains(q.reference, ":") {
		tags = append(tags, q.reference)
	} else {
		id, err = parseDigest(q.reference)
		if err != nil {
			return err
		}
	}

	if len(tags) > maxReferences || slices.ContainsFunc(tags, func(tag string) bool {
		return !tagPattern.MatchString(tag)
	}) {
		return invalidManifest("there may be %d tags, each of 1 to 128 letters, digits, dots, dashes and underscores",
			maxReferences)
	}

	m, err := parseManifest(q.Header.Get("Content-Type"), data)
	if err != nil {
		return err
	}

	if err := r.reserve(q, id); err != nil {
		return err
	}
	if err := r.storeManifest(q.Context(), q.repository, id, tags, m, data); err != nil {
		return err
	}
	if err := r.passOnReservations(q.Context(), id, m, len(tags) > 0); err != nil { // the image is stored all the same
		r.cfg.Logger.Warn("a removal of the image will free its files only later", "error", err)
	}
	r.trimReplaced(q.Context(), q.repository, tags...)

	if m.Subject != nil {
		w.Header().Set("Oci-Subject", m.Subject.Digest.String())
	}

	w.Header()["Oci-Tag"] = asked
	return answerCreated(w, q, "manifests", id)
}

// storeManifest copies the manifest and its blobs to other nodes, and then makes it known in one transaction.
func (r *Registry) storeManifest(
	ctx context.Context, repository string, id digest.Digest, tags []string, m manifest, data []byte,
) error {
	var blobs []digest.Digest
	_, err := r.node.Store.Update(ctx, func(tx *raftstore.Tx) (err error) {
		blobs, err = r.useReferences(tx, repository, m)
		return err
	})

	if err == nil {
		err = r.storeBlob(ctx, "", id, bytes.NewReader(data), maxManifestBytes)
	}
	if err == nil {
		err = r.replicateAll(ctx, append(blobs, id))
	}
	if err != nil {
		return err
	}

	_, err = r.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		blobs, err := r.useReferences(tx, repository, m)
		if err != nil {
			return err
		}

		own, err := r.blobs.GetTx(tx, id.String())
		if err != nil {
			return err
		}
		if err := r.blobs.PutTx(tx, own.Key, own.Value); err != nil {
			return err
		}

		// What the row records of earlier pushes stays. A damaged row counts as that of an earlier version.
		old, err := r.manifests.GetTx(tx, manifestKey(repository, id))
		row := old.Value
		if errors.Is(err, raftstore.ErrNotFound) || !row.isOld() {
			row.Pushed = time.Now().UTC()
		}

		row.MediaType = m.MediaType
		row.Blobs = append(blobs, id)
		if m.Subject != nil {
			row.Subject = m.Subject.Digest
		}

		return r.putManifestTx(tx, repository, id, row, tags)
	})

	if err == nil {
		r.pushes.Add(1)
	}

	return err
}

// putManifestTx writes the row of a manifest, and moves the tags to the manifest.
func (r *Registry) putManifestTx(
	tx *raftstore.Tx, repository string, id digest.Digest, row manifestRow, tags []string,
) error {
	if !row.isOld() { // or the tags that it had before would seem to be known
		row.addTags(tags...)
	}

	err := r.manifests.PutTx(tx, manifestKey(repository, id), row)
	for _, tag := range tags {
		err = errors.Join(err, r.tags.PutTx(tx, tagKey(repository, tag), id))
	}

	return err
}

// useReferences checks that the repository has what a manifest names, writes those rows again, and returns their
// digests.
func (r *Registry) useReferences(tx *raftstore.Tx, repository string, m manifest) (blobs []digest.Digest, err error) {
	for _, d := range m.references() {
		row, err := r.blobs.GetTx(tx, d.Digest.String())
		if err == nil && m.Config == nil {
			_, err = r.manifests.GetTx(tx, manifestKey(repository, d.Digest))
		} else if err == nil && !slices.Contains(row.Value.Repositories, repository) {
			err = raftstore.ErrNotFound
		}

		switch isMissing := errors.Is(err, raftstore.ErrNotFound); {
		case isMissing && len(d.URLs) > 0: // a layer that may not be distributed
		case isMissing && m.isPartial:
		case isMissing:
			return nil, missingReference(d.Digest)
		case err != nil:
			return nil, err
		case row.Value.Size != d.Size:
			return nil, invalidManifest("%s has %d bytes, not %d", d.Digest, row.Value.Size, d.Size)
		case !slices.Contains(blobs, d.Digest):
			blobs = append(blobs, d.Digest)
			if err := r.blobs.PutTx(tx, row.Key, row.Value); err != nil {
				return nil, err
			}
		}
	}

	return blobs, nil
}

func orUnknownManifest(err error) error {
	if errors.Is(err, raftstore.ErrNotFound) {
		return errUnknownManifest
	}
	return err
}

func (r *Registry) resolve(q request) (digest.Digest, error) {
	if strings.Contains(q.reference, ":") {
		return parseDigest(q.reference)
	}
	if !tagPattern.MatchString(q.reference) {
		return "", errUnknownManifest
	}
	row, err := r.tags.Get(q.Context(), tagKey(q.repository, q.reference))
	return row.Value, orUnknownManifest(err)
}

func (r *Registry) getManifest(w http.ResponseWriter, q request) error {
	id, err := r.resolve(q)
	if err != nil {
		return err
	}

	if q.Method == http.MethodHead && q.reference == id.String() { // the client may be about to name it in an index
		if err := r.reserveFound(q, id, r.manifests.Prefix()+manifestKey(q.repository, id)); err != nil {
			return orUnknownManifest(err)
		}
	}

	row, err := r.manifests.Get(q.Context(), manifestKey(q.repository, id))
	if err != nil {
		return orUnknownManifest(err)
	}

	data, err := r.readManifest(q.Context(), id)
	if err != nil {
		return err
	}

	w.Header().Set("Content-Type", row.Value.MediaType)
	w.Header().Set("Content-Length", strconv.Itoa(len(data)))
	w.Header().Set("Docker-Content-Digest", id.String())
	_, _ = w.Write(data) // the client has gone
	return nil
}

func (r *Registry) readManifest(ctx context.Context, id digest.Digest, opts ...raftstore.ReadOption) ([]byte, error) {
	row, err := r.blobs.Get(ctx, id.String(), opts...)
	if err != nil {
		return nil, orUnknownManifest(err)
	}

	blob, err := r.openBlob(ctx, id, row.Value)
	if err != nil {
		return nil, err
	}
	defer blob.Close()

	data, err := io.ReadAll(io.LimitReader(blob, maxManifestBytes))
	if err == nil && id.Algorithm().FromBytes(data) != id {
		err = fmt.Errorf("a copy of %s is damaged", id)
	}

	return data, err
}

// deleteManifest deletes a tag, or a manifest with its tags.
func (r *Registry) deleteManifest(w http.ResponseWriter, q request) error {
	id, err := r.resolve(q)
	if err != nil {
		return err
	}

	err = r.refuseIfUsed(q, func(c *contents) []imageUser {
		if q.reference != id.String() {
			return c.uses.byTag[q.reference]
		}
		return c.usersNeeding(id)
	})
	if err != nil {
		return err
	}

	var removed []*storedManifest
	_, err = r.node.Store.Update(q.Context(), func(tx *raftstore.Tx) error {
		if q.reference != id.String() {
			return r.tags.DeleteTx(tx, tagKey(q.repository, q.reference))
		}

		if _, err := tx.Get(r.manifests.Prefix() + manifestKey(q.repository, id)); err != nil { // it may be damaged
			return orUnknownManifest(err)
		}

		row, _ := r.manifests.GetTx(tx, manifestKey(q.repository, id)) // the sweeps find the blobs of a damaged row
		removed = []*storedManifest{{manifestRow: row.Value}}

		for kv := range tx.Range(raftstore.Range{Prefix: r.tagsOf(q.repository).Prefix()}) {
			var tagged digest.Digest
			if json.Unmarshal(kv.Value, &tagged) == nil && tagged == id {
				tx.Delete(kv.Key)
			}
		}

		return r.manifests.DeleteTx(tx, manifestKey(q.repository, id))
	})

	if err == nil {
		r.releaseBlobs(q.Context(), removed)
		w.WriteHeader(http.StatusAccepted)
	}

	return err
}
