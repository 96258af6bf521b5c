package registry

import (
	"cmp"
	"fmt"
	"math"
	"net/http"
	"strconv"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

func (r *Registry) listTags(w http.ResponseWriter, q request) (err error) {
	query, limit := q.URL.Query(), math.MaxInt
	if query.Has("n") {
		limit, err = strconv.Atoi(query.Get("n"))
		if err != nil || limit < 0 {
			return refuse(http.StatusBadRequest, "UNSUPPORTED", "n must be a number from 0")
		}
	}

	tags := []string{}
	for row, err := range r.tagsOf(q.repository).All(q.Context()) {
		if err != nil {
			return err
		}
		if row.Key <= query.Get("last") {
			continue
		}

		if len(tags) == limit {
			if limit > 0 {
				w.Header().Set("Link", fmt.Sprintf(`<%s?n=%d&last=%s>; rel="next"`,
					q.location("tags", "list"), limit, tags[limit-1]))
			}
			break
		}

		tags = append(tags, row.Key)
	}

	writeJSON(w, http.StatusOK, "application/json", map[string]any{"name": q.repository, "tags": tags})
	return nil
}

func (r *Registry) listReferrers(w http.ResponseWriter, q request) error {
	subject, err := parseDigest(q.reference)
	if err != nil {
		return err
	}

	wanted := q.URL.Query().Get("artifactType")
	index := oci.Index{
		Versioned: specs.Versioned{SchemaVersion: 2},
		MediaType: oci.MediaTypeImageIndex,
		Manifests: []oci.Descriptor{},
	}

	for row, err := range r.manifestsOf(q.repository).All(q.Context()) {
		if err != nil {
			return err
		}

		id := digest.Digest(row.Key)
		if row.Value.Subject != subject || id.Validate() != nil {
			continue
		}

		data, err := r.readManifest(q.Context(), id)
		if err != nil {
			return err
		}

		m, err := parseManifest(row.Value.MediaType, data)
		if err != nil {
			return err
		}
		if m.Config != nil {
			m.ArtifactType = cmp.Or(m.ArtifactType, m.Config.MediaType)
		}

		if wanted == "" || wanted == m.ArtifactType {
			index.Manifests = append(index.Manifests, oci.Descriptor{
				MediaType:    m.MediaType,
				Digest:       id,
				Size:         int64(len(data)),
				ArtifactType: m.ArtifactType,
				Annotations:  m.Annotations,
			})
		}
	}

	if wanted != "" {
		w.Header().Set("Oci-Filters-Applied", "artifactType")
	}

	writeJSON(w, http.StatusOK, oci.MediaTypeImageIndex, index)
	return nil
}
