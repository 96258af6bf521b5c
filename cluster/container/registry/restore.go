package registry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// A restored store lacks the images that are newer than its backup. Nobody has deleted those, so each server enters
// them again from its records before it sweeps. Only a store that has known a file can have it deleted.

// storeNote says which store the node's files have last been compared with.
type storeNote struct {
	Cluster string `json:"cluster"` // the store's ID, which a restore changes
	// Unknown are the files that were here before that store, and whose rows have not named this node since.
	Unknown []digest.Digest `json:"unknown,omitempty"`
}

// recoverImages must have succeeded before this node deletes a file or writes a record. It may be repeated.
func (s *sweeper) recoverImages(ctx context.Context) error {
	if err := s.node.Store.WaitReady(ctx); err != nil {
		return err
	}

	data, _ := os.ReadFile(s.dir.join(storeNoteFile)) // without the note, the store may be a restored one
	if json.Unmarshal(data, &s.note) == nil && s.note.Cluster == s.node.Store.Stats().Cluster {
		return s.releaseSavedPods(ctx)
	}

	files, err := s.dir.listBlobs()
	if err != nil {
		return fmt.Errorf("listing this node's blobs: %w", err)
	}

	if err := s.enterRecords(ctx); err != nil {
		return err
	}

	s.note = storeNote{s.node.Store.Stats().Cluster, files}
	s.isNoteStale = true
	if err := s.offerUnknownFiles(ctx); err != nil {
		return err
	}

	return s.releaseSavedPods(ctx)
}

// releaseSavedPods gives the pods their newest saves, and then takes back the mark of enterRecords.
func (s *sweeper) releaseSavedPods(ctx context.Context) error {
	if err := s.returnSaves(ctx); err != nil {
		return err
	}

	mark := schema.EnteringSaves + s.node.Name()
	if _, err := s.node.Store.Get(ctx, mark, raftstore.Local()); errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	if _, err := s.node.Store.Delete(ctx, mark); err != nil {
		return fmt.Errorf("letting the saved pods start: %w", err)
	}

	return nil
}

func (s *sweeper) enterRecords(ctx context.Context) error {
	records, err := s.dir.readRecords()
	if err != nil || len(records) == 0 {
		return err
	}

	// A pod that started meanwhile would get an older save.
	if _, err := s.node.Store.Put(ctx, schema.EnteringSaves+s.node.Name(), nil); err != nil {
		return fmt.Errorf("holding back the saved pods: %w", err)
	}

	all, err := s.readContents(ctx, "")
	if err != nil {
		return err
	}
	if err := s.addUses(ctx, all); err != nil {
		return err
	}

	for _, record := range records {
		for _, m := range record.Images {
			// A server has a record of each image, also of those whose files are on other servers.
			if _, err := os.Stat(s.dir.blobPath(m.ID)); err != nil || all[record.Repository].covers(m) {
				continue
			}

			name := imageName{repository: record.Repository, digest: m.ID}
			if pod, isSave := strings.CutPrefix(name.repository, schema.SavedPods); isSave {
				name.repository = restoredSaves + pod
			}

			enter := func(tx *raftstore.Tx) error { return s.enterImageTx(tx, name.repository, m) }
			if _, err := s.node.Store.Update(ctx, enter); err != nil {
				return fmt.Errorf("entering the image %s into the restored store: %w", name, err)
			}
			s.cfg.Logger.Info("an image that the restored store lacks is entered again", "image", name.String())
		}
	}

	return nil
}

// covers reports whether the store needs nothing from the record of an image. c may be nil, and has its uses.
func (c *contents) covers(m imageRecord) bool {
	switch {
	case c == nil || c.manifests[m.ID] == nil:
		return false
	case strings.HasPrefix(c.repository, schema.SavedPods): // the backup may be from the middle of the save
		return len(c.uses.byDigest[m.ID]) > 0
	}
	return !slices.ContainsFunc(m.Tags, func(tag string) bool { return c.tags[tag].id != m.ID })
}

// enterImageTx writes the rows of an image. The nodes that have its files enter themselves as their holders. A tag does
// not leave a later image, since the record may be that of a server which was down long before the backup.
func (r *Registry) enterImageTx(tx *raftstore.Tx, repository string, m imageRecord) error {
	for _, id := range m.Row.Blobs {
		blob, _ := r.blobs.GetTx(tx, id.String()) // it may be missing; an error of the store fails the transaction
		if id != m.ID {
			blob.Value.Repositories = including(blob.Value.Repositories, repository)
		}
		if err := r.blobs.PutTx(tx, id.String(), blob.Value); err != nil {
			return err
		}
	}

	c := r.readContentsTx(tx, repository)
	tags := slices.DeleteFunc(slices.Clone(m.Tags), func(tag string) bool {
		tagged := c.manifests[c.tags[tag].id]
		return tagged != nil && !m.Row.Pushed.After(tagged.Pushed)
	})

	m.Row.Tags = slices.Clone(m.Row.Tags)
	if stored := c.manifests[m.ID]; stored != nil { // a pod may run the image by any tag that it has had
		m.Row.addTags(stored.Tags...)
	}

	return r.putManifestTx(tx, repository, m.ID, m.Row, tags)
}

// offerUnknownFiles makes this node a holder of each unknown file that has a row.
func (s *sweeper) offerUnknownFiles(ctx context.Context) (err error) {
	before := len(s.note.Unknown)
	s.note.Unknown = slices.DeleteFunc(s.note.Unknown, func(id digest.Digest) bool {
		failure := s.blobLocks.With(ctx, id.String(), func() error { return s.offerFile(ctx, id) })
		isSettled := failure == nil || errors.Is(failure, os.ErrNotExist)
		if !isSettled && !errors.Is(failure, raftstore.ErrNotFound) && err == nil {
			err = fmt.Errorf("entering this node as a holder of blob %s: %w", id, failure)
		}
		return isSettled
	})

	if s.isNoteStale || len(s.note.Unknown) < before {
		// On a full disk the sweeps must go on. If the note stays unwritten, the next start repeats the recovery.
		data, _ := json.Marshal(s.note) // plain fields
		s.isNoteStale = atomicfile.WriteSynced(s.dir.join(storeNoteFile), data) != nil
	}

	return err
}

// offerFile is called with the blob's lock. It leaves a damaged row to the sweeps.
func (s *sweeper) offerFile(ctx context.Context, id digest.Digest) error {
	info, err := os.Stat(s.dir.blobPath(id))
	if err != nil {
		return err
	}

	// Most files have their rows, and need no transaction.
	row, err := s.blobs.Get(ctx, id.String(), raftstore.Local())
	if _, isDamaged := errors.AsType[*table.DecodeError](err); isDamaged {
		return raftstore.ErrNotFound
	}
	if err != nil || slices.Contains(row.Value.Holders, s.node.Name()) {
		return err
	}

	_, err = s.blobs.Update(ctx, id.String(), func(b *blobRow) error {
		if len(b.Holders) == 0 {
			b.Size = info.Size()
		}
		b.Holders = including(b.Holders, s.node.Name())
		return nil
	})

	return err
}

// setAside moves an unknown file where the operator can remove it. It may belong to an image without a record.
func (s *sweeper) setAside(ctx context.Context, id digest.Digest) error {
	return s.blobLocks.With(ctx, id.String(), func() error {
		if _, err := s.blobs.Get(ctx, id.String()); !errors.Is(err, raftstore.ErrNotFound) { // it has just been pushed
			return err
		}

		from := s.dir.blobPath(id)
		to := s.dir.join(setAsideDir, filepath.Base(from))
		if err := errors.Join(os.MkdirAll(filepath.Dir(to), 0o700), os.Rename(from, to)); err != nil {
			return fmt.Errorf("setting blob %s aside: %w", id, err)
		}

		s.cfg.Logger.Warn("a blob that the store has never known is set aside; remove it if no image is missing",
			"file", to)
		return nil
	})
}
