package registry

import (
	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// keyPrefix has the version of the rows.
const keyPrefix = "/registry.cluster.local/1/"

type tables struct {
	blobs     *table.Table[blobRow]       // by digest
	manifests *table.Table[manifestRow]   // by manifestKey
	tags      *table.Table[digest.Digest] // by tagKey
	sources   *table.Table[sourcesRow]    // by sourcesKey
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
	}
}

// The keys of a repository end its name with "@/", which no name has, so that they make a table of their own.
func manifestKey(repository string, id digest.Digest) string { return repository + "@/" + id.String() }

func tagKey(repository, tag string) string { return repository + "@/" + tag }

func (r *Registry) manifestsOf(repository string) *table.Table[manifestRow] {
	return table.New[manifestRow](r.node.Store, r.manifests.Prefix()+manifestKey(repository, ""))
}

func (r *Registry) tagsOf(repository string) *table.Table[digest.Digest] {
	return table.New[digest.Digest](r.node.Store, r.tags.Prefix()+tagKey(repository, ""))
}
