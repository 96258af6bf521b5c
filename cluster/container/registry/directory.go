package registry

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/image"
)

// The registry's directory, in format version 1.
const (
	formatFile = "format"  // formatText; it is also the lock
	blobsDir   = "blobs"   // by digest: verified, synced and then renamed
	uploadsDir = "uploads" // emptied by Open

	formatText = "clusterparts registry 1\n"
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
func (d directory) claim() (_ *os.File, err error) {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(string(d))
	if err != nil {
		return nil, err
	}
	entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool { return e.Name() == "lost+found" })
	if len(entries) > 0 && !slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() == formatFile }) {
		return nil, &clusterparts.FieldError{Object: "registry.Config", Path: "Dir", Reason: "is neither empty nor a registry's"}
	}
	lock, err := os.OpenFile(d.join(formatFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			lock.Close()
		}
	}()
	if err := lockFile(lock); err != nil {
		return nil, err
	}
	switch text, _ := io.ReadAll(io.LimitReader(lock, 64)); {
	case len(text) == 0 && len(entries) <= 1:
		if _, err := lock.WriteString(formatText); err != nil {
			return nil, err
		}
	case string(text) != formatText:
		return nil, fmt.Errorf("%w: %q, and this version reads %q", image.ErrVersion, strings.TrimSpace(string(text)), strings.TrimSpace(formatText))
	}
	return lock, errors.Join(lock.Sync(), os.Chmod(string(d), 0o700), os.RemoveAll(d.join(uploadsDir)),
		os.Mkdir(d.join(uploadsDir), 0o700), os.MkdirAll(d.join(blobsDir), 0o700), syncPath(string(d)))
}

func syncPath(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return f.Sync()
}

// receive writes a blob to a temporary file, which the caller removes, and checks its digest.
func (d directory) receive(id digest.Digest, body io.Reader, maxBytes int64) (path string, size int64, err error) {
	file, err := os.CreateTemp(d.join(uploadsDir), "")
	if err != nil {
		return "", 0, err
	}
	digester := id.Algorithm().Digester()
	if size, err = copyAtMost(io.MultiWriter(file, digester.Hash()), body, maxBytes); err == nil {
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
		return n, refuse(http.StatusRequestEntityTooLarge, "SIZE_INVALID", "the blob is larger than this registry allows")
	}
	return n, err
}

func checkDigest(wanted, actual digest.Digest) error {
	if wanted != actual {
		return refuse(http.StatusBadRequest, "DIGEST_INVALID", "what should be %s has the digest %s", wanted, actual)
	}
	return nil
}
