package registry

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/raftstore"
)

// repositoryRecord is a server's copy of the rows of one repository. After a restore it is newer than the store, and
// tells which images the server's files belong to.
type repositoryRecord struct {
	Repository string        `json:"repository"`
	Images     []imageRecord `json:"images"`
}

type imageRecord struct {
	ID   digest.Digest `json:"id"`
	Row  manifestRow   `json:"row"`
	Tags []string      `json:"tags,omitempty"` // that it has at present
}

func (m *storedManifest) record() imageRecord {
	return imageRecord{m.id, m.manifestRow, slices.Sorted(slices.Values(m.currentTags))}
}

func (m imageRecord) isValid() bool {
	isInvalid := func(id digest.Digest) bool { return id.Validate() != nil }
	return slices.Contains(m.Row.Blobs, m.ID) && !slices.ContainsFunc(m.Row.Blobs, isInvalid)
}

func (d directory) recordPath(repository string) string {
	return d.join(recordsDir, fmt.Sprintf("%x.json", sha256.Sum256([]byte(repository))))
}

// readRecords leaves out what is damaged. The files of those images are set aside.
func (d directory) readRecords() (records []repositoryRecord, _ error) {
	entries, err := os.ReadDir(d.join(recordsDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("listing the records of the repositories: %w", err)
	}

	for _, entry := range entries {
		var record repositoryRecord
		path := d.join(recordsDir, entry.Name())
		data, _ := os.ReadFile(path)
		if json.Unmarshal(data, &record) == nil && d.recordPath(record.Repository) == path {
			record.Images = slices.DeleteFunc(record.Images, func(m imageRecord) bool { return !m.isValid() })
			records = append(records, record)
		}
	}

	return records, nil
}

// writeRecord writes nothing if the record is as before. The last record of a damaged repository stays.
func (d directory) writeRecord(c *contents) error {
	path := d.recordPath(c.repository)
	if c.isDamaged {
		return nil
	}
	if len(c.manifests) == 0 {
		if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}

	record := repositoryRecord{Repository: c.repository}
	for _, id := range slices.Sorted(maps.Keys(c.manifests)) {
		record.Images = append(record.Images, c.manifests[id].record())
	}

	data, _ := json.Marshal(record) // its rows were JSON
	if before, _ := os.ReadFile(path); bytes.Equal(before, data) {
		return nil
	}

	if err := os.MkdirAll(d.join(recordsDir), 0o700); err != nil {
		return err
	}
	return atomicfile.WriteSynced(path, data)
}

// followRepositories keeps the records up to date, until ctx ends or a record cannot be written.
func (r *Registry) followRepositories(ctx context.Context) error {
	var isSynced bool
	var last rowVersion // of a repository; one push writes several rows

	for ev, err := range r.node.Store.Watch(ctx, raftstore.Range{Prefix: keyPrefix, KeysOnly: true}) {
		switch changed := (rowVersion{r.repositoryOfKey(ev.Key), ev.Revision}); {
		case err != nil:
		case ev.Op == clusterparts.Reset:
			isSynced = false
		case ev.Op == clusterparts.Synced:
			isSynced = true
			err = r.recordRepositories(ctx, "")
		case isSynced && changed.key != "" && changed != last:
			last = changed
			err = r.recordRepositories(ctx, changed.key)
		}

		if err != nil {
			return err
		}
	}

	return clusterparts.ErrWatchEnded
}

// repositoryOfKey returns "" unless the store key is that of a manifest or a tag.
func (r *Registry) repositoryOfKey(key string) string {
	for _, prefix := range []string{r.manifests.Prefix(), r.tags.Prefix()} {
		if rest, found := strings.CutPrefix(key, prefix); found {
			repository, _ := splitKey(rest)
			return repository
		}
	}
	return ""
}

// recordRepositories writes the record of one repository or, for "", of all.
func (r *Registry) recordRepositories(ctx context.Context, repository string) error {
	all, err := r.readContents(ctx, repository)
	if err != nil {
		return err
	}

	if repository == "" {
		records, err := r.dir.readRecords()
		if err != nil {
			return err
		}

		for _, record := range records {
			if all[record.Repository] == nil {
				all[record.Repository] = &contents{repository: record.Repository}
			}
		}
	}

	for _, c := range all {
		if failure := r.dir.writeRecord(c); err == nil && failure != nil {
			err = fmt.Errorf("writing the record of repository %s: %w", c.repository, failure)
		}
	}

	return err
}
