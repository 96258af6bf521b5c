package image

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

const (
	stallBytes       = 10_000 // less than this in stallTime is a stall
	stallTime        = 30 * time.Second
	downloadAttempts = 5 // in a row without progress
	firstPause       = 250 * time.Millisecond
)

var errStalled = fmt.Errorf("less than %d bytes have arrived in %v", stallBytes, stallTime)

// stallWatch is written what arrives, and ends the attempt when that is too little.
type stallWatch struct {
	timer *time.Timer
	bytes int
}

func (w *stallWatch) Write(p []byte) (int, error) {
	w.bytes += len(p)
	if w.bytes >= stallBytes {
		w.bytes = 0
		w.timer.Reset(stallTime)
	}
	return len(p), nil
}

// repeat makes attempts until one succeeds, fails for good, or so many in a row have made no progress.
func repeat(
	ctx context.Context, attempts int, attempt func(context.Context, *stallWatch) (hasAdvanced bool, err error),
) error {
	for failed := 1; ; failed++ {
		watched, cancel := context.WithCancelCause(ctx)
		watch := &stallWatch{timer: time.AfterFunc(stallTime, func() { cancel(errStalled) })}
		hasAdvanced, err := attempt(watched, watch)
		watch.timer.Stop()
		if err != nil && watched.Err() != nil {
			err = context.Cause(watched)
		}

		cancel(nil)
		if hasAdvanced {
			failed = 0
		}
		if err == nil || isFinal(err) || errors.As(err, new(*fs.PathError)) || failed == attempts {
			return err
		}

		wait := firstPause << failed
		if pause, isPaused := errors.AsType[*BackoffError](err); isPaused {
			wait = time.Until(pause.Until)
			if wait > shortWait {
				return err
			}
		}

		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return fmt.Errorf("%w; the last attempt: %s", ctx.Err(), err.Error())
		}
	}
}

// partialPath differs by host, so that a registry that stalls or lies harms no pull from another.
func partialPath(host string, blob digest.Digest) string {
	sum := sha256.Sum256([]byte(host))
	return fmt.Sprintf("%s/%s.%x", partialDir, digestFile(blob), sum[:16])
}

func (r *repository) partialPaths(c *contents) (paths []string) {
	for _, l := range c.layers {
		paths = append(paths, partialPath(r.host, l.blob.Digest))
	}
	return paths
}

func (r *repository) arrivedBytes(blob digest.Digest) int64 {
	return max(r.store.dir.fileSize(partialPath(r.host, blob)), 0)
}

func (r *repository) storeBlob(ctx context.Context, blob oci.Descriptor) error {
	dir, partial := r.store.dir, partialPath(r.host, blob.Digest)
	return r.store.locks.With(ctx, partial, func() error {
		if dir.fileSize(blobPath(blob.Digest)) >= 0 { // another call was first
			return nil
		}

		file, err := os.OpenFile(dir.abs(partial), os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o600)
		if err != nil {
			return err
		}
		defer file.Close()

		d := &download{from: r, blob: blob, file: file, digester: blob.Digest.Algorithm().Digester()}
		if r.peers != nil && r.peers.Find != nil {
			var done func(bool)
			d.peers, done = r.peers.Find(ctx, blobshare.Blob{Host: r.host, Digest: blob.Digest.String()})
			defer func() { done(dir.fileSize(blobPath(blob.Digest)) >= 0) }()
		}

		if err = d.run(ctx); err == nil {
			return dir.moveInto(blobPath(blob.Digest), file)
		}

		if errors.Is(err, ErrInvalid) || d.size == 0 {
			err = errors.Join(err, dir.removeFile(partial))
		}

		return err
	})
}

// download appends to a partial file.
type download struct {
	from     *repository
	blob     oci.Descriptor
	peers    []string
	file     *os.File
	digester digest.Digester // of the file
	size     int64
	reached  int64 // the highest size: a registry that cannot resume makes no progress by sending the same again
}

func (d *download) run(ctx context.Context) (err error) {
	d.size, err = io.Copy(d.digester.Hash(), contextReader{ctx, d.file})
	if err != nil {
		return fmt.Errorf("reading an earlier part of the download: %w", err)
	}

	if err := d.askPeers(ctx); err != nil {
		return err
	}

	d.reached = d.size
	if d.size > 0 { // what a crash has left, or a peer has sent, may be damaged, and that is not the registry's fault
		if err := d.complete(ctx); !errors.Is(err, ErrInvalid) {
			return err
		}
		if err := d.startOver(); err != nil {
			return err
		}
		d.reached = 0
	}

	return d.complete(ctx)
}

func (d *download) complete(ctx context.Context) error {
	if d.size < d.blob.Size {
		if err := repeat(ctx, downloadAttempts, d.attempt); err != nil {
			return err
		}
	}
	return checkBytes(d.blob, d.size, d.digester.Digest())
}

func (d *download) startOver() error {
	d.size = 0
	d.digester.Hash().Reset()
	return d.file.Truncate(0)
}

func (d *download) attempt(ctx context.Context, watch *stallWatch) (hasAdvanced bool, err error) {
	header := http.Header{"Accept-Encoding": {"identity"}}
	if d.size > 0 {
		header.Set("Range", fmt.Sprintf("bytes=%d-", d.size))
	}

	response, err := d.from.send(ctx, http.MethodGet, "blobs/"+d.blob.Digest.String(), header)
	if errors.Is(err, errRangeRefused) {
		return false, errors.Join(err, d.startOver())
	} else if err != nil {
		return false, err
	}
	defer response.Body.Close()

	switch isPart := response.StatusCode == http.StatusPartialContent; {
	case isPart && !strings.HasPrefix(response.Header.Get("Content-Range"), fmt.Sprintf("bytes %d-", d.size)):
		return false, errors.Join(fmt.Errorf("%s sends another range than was asked for", d.from.host), d.startOver())
	case !isPart && response.ContentLength >= 0 && response.ContentLength != d.blob.Size:
		return false, checkBytes(d.blob, response.ContentLength, "")
	case !isPart:
		if err := d.startOver(); err != nil {
			return false, err
		}
	}

	_, err = io.CopyBuffer(d, io.TeeReader(io.LimitReader(response.Body, d.blob.Size-d.size+1), watch),
		make([]byte, 256<<10))
	if d.size >= d.blob.Size {
		return true, nil
	}

	hasAdvanced, d.reached = d.size >= d.reached+stallBytes, max(d.reached, d.size)
	if err == nil {
		err = io.ErrUnexpectedEOF
	}

	return hasAdvanced, fmt.Errorf("%s, after %d of %d bytes: %w", d.from.host, d.size, d.blob.Size, err)
}

func (d *download) Write(p []byte) (int, error) {
	n, err := d.file.Write(p)
	d.digester.Hash().Write(p[:n])
	d.size += int64(n)
	d.from.store.downloaded.Add(uint64(n))
	return n, err
}
