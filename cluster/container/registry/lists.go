package registry

import (
	"cmp"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/raftstore"
)

const catalogPath = "/v2/_catalog"

// parseLimit returns the length of a page.
func parseLimit(query url.Values) (int, error) {
	if !query.Has("n") {
		return math.MaxInt, nil
	}

	limit, err := strconv.Atoi(query.Get("n"))
	if err != nil || limit < 0 {
		return 0, refuse(http.StatusBadRequest, "UNSUPPORTED", "n must be a number from 0")
	}

	return limit, nil
}

// listRepositories shows the repositories from which the client may pull.
func (r *Registry) listRepositories(allows permission, w http.ResponseWriter, req *http.Request) error {
	query := req.URL.Query()
	limit, err := parseLimit(query)
	if err != nil {
		return err
	}

	names := []string{}
	keys := raftstore.Range{Prefix: r.manifests.Prefix(), KeysOnly: true}
	for kv, err := range r.node.Store.Range(req.Context(), keys) {
		if err != nil {
			return err
		}
		name, _ := splitKey(strings.TrimPrefix(kv.Key, r.manifests.Prefix()))
		names = append(names, name)
	}

	slices.Sort(names)
	names = slices.DeleteFunc(slices.Compact(names), func(name string) bool {
		return name <= query.Get("last") || !isRepository(name) || !allows(req.Context(), VerbPull, name)
	})

	if len(names) > limit {
		names = names[:limit]
		if limit > 0 {
			w.Header().Set("Link", fmt.Sprintf(`<%s?n=%d&last=%s>; rel="next"`, catalogPath, limit, names[limit-1]))
		}
	}

	writeJSON(w, http.StatusOK, "application/json", map[string]any{"repositories": names})
	return nil
}

func (r *Registry) listTags(w http.ResponseWriter, q request) error {
	query := q.URL.Query()
	limit, err := parseLimit(query)
	if err != nil {
		return err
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
