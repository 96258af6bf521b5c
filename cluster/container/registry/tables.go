package registry

import (
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// keyPrefix has the version of the rows.
const keyPrefix = schema.Registry + "1/"

type tables struct {
	blobs     *table.Table[blobRow]       // by digest
	manifests *table.Table[manifestRow]   // by manifestKey
	tags      *table.Table[digest.Digest] // by tagKey
	sources   *table.Table[sourcesRow]    // by sourcesKey
	reserved  *table.Table[reservation]   // see reservations.go
}

// blobRow is a blob, or the bytes of a manifest. Each new use writes the row, which keeps the collector away.
type blobRow struct {
	Size         int64    `json:"size"`
	Holders      []string `json:"holders,omitempty"`      // the nodes that have synced it
	Repositories []string `json:"repositories,omitempty"` // that serve it as a blob
}

type manifestRow struct {
	MediaType string          `json:"mediaType"`
	Blobs     []digest.Digest `json:"blobs"` // that it keeps, itself too
	Subject   digest.Digest   `json:"subject,omitempty"`

	// Earlier versions ignore these fields, and write none of them.
	Pushed time.Time `json:"pushed,omitzero"`
	Tags   []string  `json:"tags,omitempty"`   // all that it has had, or only anyTag
	Pinned bool      `json:"pinned,omitempty"` // it was imported by its digest, which counts as a tag
}

const (
	maxRecordedTags = 100
	anyTag          = "*"
)

// isOld reports whether an earlier version has stored the manifest, with the promise to keep it.
func (m *manifestRow) isOld() bool { return m.Pushed.IsZero() }

func (m *manifestRow) addTags(tags ...string) {
	for _, tag := range tags {
		m.Tags = including(m.Tags, tag)
	}
	if len(m.Tags) > maxRecordedTags || slices.Contains(m.Tags, anyTag) {
		m.Tags = []string{anyTag}
	}
}

func (m *manifestRow) mayHaveHad(tag string) bool {
	isUnknown := m.isOld() && len(m.Tags) == 0 || slices.Contains(m.Tags, anyTag)
	return isUnknown || slices.Contains(m.Tags, tag)
}

// sourcesRow lists the nodes that have a layer of another registry or are downloading it, in the order in which they
// began.
type sourcesRow struct {
	Nodes []string `json:"nodes"`
}

func newTables(s *raftstore.Store) tables {
	return tables{
		blobs: table.New[blobRow](s, keyPrefix+"blobs/"), manifests: table.New[manifestRow](s, keyPrefix+"manifests/"),
		tags: table.New[digest.Digest](s, keyPrefix+"tags/"), sources: table.New[sourcesRow](s, keyPrefix+"sources/"),
		reserved: table.New[reservation](s, keyPrefix+"reserved/"),
	}
}

// The keys of a repository end its name with "@/", which no name has, so that they make a table of their own.
func manifestKey(repository string, id digest.Digest) string { return repository + "@/" + id.String() }

func tagKey(repository, tag string) string { return repository + "@/" + tag }

// splitKey is the reverse of manifestKey and tagKey.
func splitKey(key string) (repository, tagOrDigest string) {
	repository, tagOrDigest, _ = strings.Cut(key, "@/")
	return repository, tagOrDigest
}

func (r *Registry) manifestsOf(repository string) *table.Table[manifestRow] {
	return table.New[manifestRow](r.node.Store, r.manifests.Prefix()+manifestKey(repository, ""))
}

func (r *Registry) tagsOf(repository string) *table.Table[digest.Digest] {
	return table.New[digest.Digest](r.node.Store, r.tags.Prefix()+tagKey(repository, ""))
}
