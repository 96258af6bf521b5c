package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	parallelBlobs = 4 // of one manifest
	// copyPatience is how long a push waits for a node that does not answer to be found Down.
	copyPatience = 30 * time.Second
)

// replicateAll is replicate for the blobs of a push, which it repeats while a node may just have died.
func (r *Registry) replicateAll(ctx context.Context, ids []digest.Digest) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	var running sync.WaitGroup
	for worker := range parallelBlobs {
		running.Go(func() {
			for i := worker; i < len(ids) && ctx.Err() == nil; i += parallelBlobs {
				err := r.replicate(ctx, ids[i])
				for since := time.Now(); errors.Is(err, ErrUnavailable) &&
					time.Since(since) < copyPatience && retry.Sleep(ctx, time.Second/4); {
					err = r.replicate(ctx, ids[i])
				}
				if err != nil {
					cancel(err)
				}
			}
		})
	}

	running.Wait()
	return context.Cause(ctx)
}

// replicate returns when three nodes, or all that are up, have said that they have a blob. It asks holders too: one may
// have lost its disk.
func (r *Registry) replicate(ctx context.Context, id digest.Digest) error {
	row, err := r.blobs.Get(ctx, id.String())
	if err != nil {
		return err
	}

	nodes, err := r.readNodes(ctx)
	if err != nil {
		return err
	}

	places := nodes.rank(id, row.Value.Holders)
	var failures []error
	for missing := max(min(wantedCopies, len(places)), 1); missing > 0; {
		if full := slices.IndexFunc(failures, storedir.IsDiskFull); len(places) == 0 && full >= 0 {
			return failures[full]
		}
		if len(places) == 0 {
			return fmt.Errorf("%w to keep %s: %w", ErrUnavailable, id, errors.Join(failures...))
		}

		asked := places[:min(missing, len(places))]
		places = places[len(asked):]

		results := make(chan error)
		for _, name := range asked {
			go func() { results <- r.askToCopy(ctx, name, id) }()
		}

		for range asked {
			if err := <-results; err != nil {
				failures = append(failures, err)
			} else {
				missing--
			}
		}

		if errors.Is(errors.Join(failures...), errNoCopy) { // waiting would not bring it back
			return fmt.Errorf("%w: %w", errNoCopy, missingReference(id))
		}
	}

	return nil
}

func (r *Registry) askToCopy(ctx context.Context, node string, id digest.Digest) error {
	if node == r.node.Name() {
		return r.copyBlob(ctx, id)
	}
	body, err := r.peers.ask(ctx, node, http.MethodPut, "/copies/"+id.String(), 0)
	if err != nil {
		return err
	}
	return body.Close()
}

// copyBlob makes this node a holder, unless it is one. It returns errNoCopy if every holder is lost or lacks the blob.
func (r *Registry) copyBlob(ctx context.Context, id digest.Digest) error {
	row, err := r.blobs.Get(ctx, id.String())
	if err != nil {
		return err
	}

	b := row.Value
	if slices.Contains(b.Holders, r.node.Name()) && r.dir.hasBlob(id, b.Size) {
		return nil
	}

	nodes, err := r.readNodes(ctx)
	if err != nil {
		return err
	}

	if err := r.ensureRoom(ctx, string(r.dir), b.Size); err != nil { // or each sweep would fetch a part in vain
		return err
	}

	others, lacking := nodes.keeping(without(b.Holders, r.node.Name())), 0
	err = ErrUnavailable
	for _, holder := range nodes.up(others) {
		body, failure := r.openCopy(ctx, holder, id, 0)
		if failure == nil {
			failure = r.storeBlob(ctx, "", id, body, b.Size)
			body.Close()
		} else if errors.Is(failure, errNoCopy) {
			lacking++
		}

		if failure == nil {
			r.copied.Add(1)
			return nil
		} else if storedir.IsDiskFull(failure) {
			return failure
		}

		// A refusal of the holder's bytes is not the client's fault.
		err = fmt.Errorf("%w; from %s: %s", err, holder, failure.Error())
	}

	if lacking == len(others) {
		return errNoCopy
	}

	return err
}

func (r *Registry) openCopy(ctx context.Context, holder string, id digest.Digest, offset int64) (io.ReadCloser, error) {
	return r.peers.ask(ctx, holder, http.MethodGet, "/copies/"+id.String(), offset)
}

func (r *Registry) putCopy(_ http.ResponseWriter, req *http.Request) error {
	id, err := parseDigest(req.PathValue("digest"))
	if err != nil {
		return err
	}
	if err = r.copyBlob(req.Context(), id); errors.Is(err, errNoCopy) {
		return unknownBlob(id)
	}
	return err
}

func (r *Registry) getCopy(w http.ResponseWriter, req *http.Request) error {
	id, err := parseDigest(req.PathValue("digest"))
	if err != nil {
		return err
	}

	file, err := os.Open(r.dir.blobPath(id))
	if errors.Is(err, os.ErrNotExist) {
		return unknownBlob(id)
	} else if err != nil {
		return err
	}
	defer file.Close()

	_, _ = io.Copy(w, io.NewSectionReader(file, askedOffset(req), 1<<62)) // the reader knows the size
	return nil
}
