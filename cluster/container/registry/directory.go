package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
)

// The registry's directory, in format version 1.
const (
	blobsDir   = "blobs"   // by digest: verified, synced and then renamed
	uploadsDir = "uploads" // emptied by Open

	// Earlier versions ignore these.
	recordsDir    = "repositories" // see repositoryRecord
	setAsideDir   = "set-aside"    // blobs that a restored store has never known
	storeNoteFile = "store.json"   // see storeNote

	format = "clusterparts registry 1"
)

type directory string

func (d directory) join(names ...string) string {
	return filepath.Join(string(d), filepath.Join(names...))
}

// blobPath needs a valid digest.
func (d directory) blobPath(id digest.Digest) string {
	return d.join(blobsDir, strings.Replace(id.String(), ":", "-", 1))
}

func (d directory) hasBlob(id digest.Digest, size int64) bool {
	info, err := os.Stat(d.blobPath(id))
	return err == nil && info.Size() == size
}

func (d directory) listBlobs() (ids []digest.Digest, err error) {
	entries, err := os.ReadDir(d.join(blobsDir))
	for _, e := range entries {
		if id := digest.Digest(strings.Replace(e.Name(), "-", ":", 1)); id.Validate() == nil {
			ids = append(ids, id)
		}
	}
	return ids, err
}

// claim makes or checks the directory, and returns its lock.
func (d directory) claim() (*os.File, error) {
	lock, err := storedir.Claim(string(d), format, "registry.Config")
	if err != nil {
		return nil, err
	}

	err = errors.Join(os.RemoveAll(d.join(uploadsDir)), os.Mkdir(d.join(uploadsDir), 0o700),
		os.MkdirAll(d.join(blobsDir), 0o700), storedir.Sync(string(d)))
	if err != nil {
		storedir.Unlock(lock)
		return nil, err
	}

	return lock, nil
}

// receive writes a blob to a temporary file, which the caller removes, and checks its digest.
func (r *Registry) receive(
	ctx context.Context, id digest.Digest, body io.Reader, maxBytes int64,
) (path string, size int64, err error) {
	file, err := os.CreateTemp(r.dir.join(uploadsDir), "")
	if err != nil {
		return "", 0, fmt.Errorf("receiving blob %s: %w", id, err)
	}

	digester := id.Algorithm().Digester()
	size, err = copyAtMost(io.MultiWriter(r.guardFile(ctx, file), digester.Hash()), body, maxBytes)
	if err == nil {
		err = checkDigest(id, digester.Digest())
	}

	if err = errors.Join(err, file.Close()); err != nil {
		return "", 0, errors.Join(err, os.Remove(file.Name()))
	}

	return file.Name(), size, nil
}

func copyAtMost(w io.Writer, body io.Reader, maxBytes int64) (int64, error) {
	n, err := io.Copy(w, io.LimitReader(body, maxBytes+1))
	if n > maxBytes {
		return n, refuse(http.StatusRequestEntityTooLarge, "SIZE_INVALID",
			"the blob is larger than this registry allows")
	}
	return n, err
}

func checkDigest(wanted, actual digest.Digest) error {
	if wanted != actual {
		return refuse(http.StatusBadRequest, "DIGEST_INVALID", "what should be %s has the digest %s", wanted, actual)
	}
	return nil
}
