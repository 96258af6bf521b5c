package registry

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	maxSources      = 16 // in a row
	maxAskedSources = 4
	// sourcesTimeout bounds what a store without a majority costs a download.
	sourcesTimeout = 3 * time.Second
)

// sourcesKey has the host, so that a stranger's registry cannot vouch for a layer of another.
func sourcesKey(b blobshare.Blob) string { return b.Digest + "@" + b.Host }

// findSources adds this node to the sources of a layer, and returns those before it, the latest first. So nodes that
// pull together form a chain: each sends the layer once, and if the first gives up, only the second turns to the
// origin.
func (r *Registry) findSources(ctx context.Context, b blobshare.Blob) (sources []string, done func(isStored bool)) {
	self := r.node.Name()
	err := r.changeSources(ctx, b, func(live []string) []string {
		sources = without(live, self)
		return append(slices.Clone(sources[max(len(sources)-maxSources+1, 0):]), self)
	})

	if err != nil && ctx.Err() == nil {
		r.cfg.Logger.Warn("finding the nodes that have a layer has failed", "layer", b.Digest, "error", err)
	}

	slices.Reverse(sources)
	return sources[:min(len(sources), maxAskedSources)], func(isStored bool) {
		if !isStored && ctx.Err() == nil { // a cancelled pull must not wait
			// Else a sweep does.
			_ = r.changeSources(ctx, b, func(live []string) []string { return without(live, self) })
		}
	}
}

// changeSources passes change the sources that are up, and keeps those that are expected back.
func (r *Registry) changeSources(ctx context.Context, b blobshare.Blob, change func(live []string) []string) error {
	ctx, cancel := context.WithTimeout(ctx, sourcesTimeout)
	defer cancel()

	return r.call(ctx, func(ctx context.Context) error {
		_, err := r.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
			row, err := r.sources.GetTx(tx, sourcesKey(b))
			if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
				return err
			}

			nodes, err := r.readNodes(ctx)
			if err != nil {
				return err
			}

			absent := slices.DeleteFunc(nodes.keeping(without(row.Value.Nodes, r.node.Name())), nodes.isUp)
			if list := append(absent, change(nodes.up(row.Value.Nodes))...); len(list) > 0 {
				return r.sources.PutTx(tx, sourcesKey(b), sourcesRow{list})
			}

			return r.sources.DeleteTx(tx, sourcesKey(b))
		})

		return err
	})
}

// sweepSources takes this node out of the rows of layers that its store no longer has, and deletes the rows that only
// lost nodes are in.
func (r *Registry) sweepSources(ctx context.Context, nodes nodeSet, collects bool) error {
	for row, err := range r.sources.All(ctx, raftstore.Local()) {
		if err != nil {
			return err
		}

		var b blobshare.Blob
		b.Digest, b.Host, _ = strings.Cut(row.Key, "@")
		isGone := func(name string) bool {
			return name == r.node.Name() && (r.cfg.Images == nil || !r.cfg.Images.Internals().HasBlob(b))
		}

		if slices.ContainsFunc(row.Value.Nodes, isGone) || collects && len(nodes.keeping(row.Value.Nodes)) == 0 {
			err := r.changeSources(ctx, b, func(live []string) []string { return slices.DeleteFunc(live, isGone) })
			if err != nil {
				return err
			}
		}
	}

	return nil
}

func (r *Registry) openLayer(ctx context.Context, node string, b blobshare.Blob, offset int64) (io.ReadCloser, error) {
	return r.peers.ask(ctx, node, http.MethodGet, "/layers/"+b.Digest+"/"+url.PathEscape(b.Host), offset)
}

func (r *Registry) getLayer(w http.ResponseWriter, req *http.Request) error {
	b := blobshare.Blob{Host: req.PathValue("host"), Digest: req.PathValue("digest")}
	if r.cfg.Images == nil || !r.cfg.Images.Internals().HasBlob(b) {
		return refuse(http.StatusNotFound, "BLOB_UNKNOWN", "this node lacks the layer")
	}
	_ = r.cfg.Images.Internals().CopyBlob(req.Context(), w, b, askedOffset(req)) // the reader knows the size
	return nil
}
