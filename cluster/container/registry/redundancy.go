package registry

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"
)

// maxListingBytes has room for the names of 800,000 files.
const maxListingBytes = 64 << 20

// Redundancy says how many failures of servers the images can survive now. Each list has names as in Image.Name, and is
// sorted.
type Redundancy struct {
	// FailureTolerance is how many servers can lose their disks now, while each file of an image that a running server
	// has now stays available. Without such files, FailureTolerance is the number of servers.
	FailureTolerance int
	// FewestCopies names the images that determine FailureTolerance.
	FewestCopies []string
	// Unavailable names the images that have a file which no running server has.
	Unavailable []string
	// Damaged names the images that have a damaged row: see Image.Damaged.
	Damaged []string
}

// CheckCopies asks each running server which files it has. A server that does not answer within 5 s counts as having
// none. Before you stop a server, check the FailureTolerance of both CheckCopies and raftstore.Store.CheckQuorum.
//
// Errors: ErrNoNode, cluster.ErrNoStore on a worker, clusterparts.ErrClosed, ctx's and the store's.
func (r *Registry) CheckCopies(ctx context.Context) (result Redundancy, err error) {
	err = r.call(ctx, func(ctx context.Context) error {
		all, needed, err := r.readNeededBlobs(ctx)
		if err != nil {
			return err
		}

		nodes, err := r.readNodes(ctx)
		if err != nil {
			return err
		}

		result = judgeCopies(all, r.verifyCopies(ctx, nodes, needed), len(nodes))
		return ctx.Err()
	})

	if err != nil {
		return Redundancy{}, fmt.Errorf("registry: checking the copies of the images: %w", err)
	}

	return result, nil
}

func judgeCopies(all map[string]*contents, copies map[digest.Digest]int, servers int) Redundancy {
	tolerance := servers
	for _, count := range copies {
		if count > 0 { // no further failure takes a blob that has no copy
			tolerance = min(tolerance, count-1)
		}
	}

	namesWithCopies := func(wanted int) []string {
		isSelected := map[digest.Digest]bool{}
		for id, count := range copies {
			isSelected[id] = count == wanted
		}
		return selectNames(all, func(m *storedManifest) bool { return m.needsAny(isSelected) })
	}

	damaged := selectNames(all, (*storedManifest).hasDamage)
	for _, c := range all {
		for _, name := range c.damagedTags() {
			damaged = append(damaged, name.String())
		}
	}
	slices.Sort(damaged)

	return Redundancy{
		FailureTolerance: tolerance,
		FewestCopies:     namesWithCopies(tolerance + 1),
		Unavailable:      namesWithCopies(0),
		Damaged:          damaged,
	}
}

// readNeededBlobs returns all repositories, and the rows of the blobs of their images. A missing row is zero. A damaged
// manifest gets all blobs that no other manifest names.
func (r *Registry) readNeededBlobs(
	ctx context.Context,
) (all map[string]*contents, needed map[digest.Digest]blobRow, err error) {
	all, err = r.readContents(ctx, "")
	if err != nil {
		return nil, nil, err
	}

	isNamed, isComplete := findNamedBlobs(all)
	needed = map[digest.Digest]blobRow{}
	for id := range isNamed {
		needed[id] = blobRow{}
	}

	var unnamed []digest.Digest
	for row, err := range r.blobs.All(ctx) {
		if err != nil {
			return nil, nil, fmt.Errorf("reading the rows of the blobs: %w", err)
		}

		switch id := digest.Digest(row.Key); {
		case isNamed[id]:
			needed[id] = row.Value
		case !isComplete && id.Validate() == nil:
			needed[id] = row.Value
			unnamed = append(unnamed, id)
		}
	}

	for _, c := range all {
		for _, m := range c.manifests {
			if m.isDamaged {
				m.Blobs = append(m.Blobs, unnamed...)
			}
		}
	}

	return all, needed, nil
}

// verifyCopies counts, for each of the blobs, the holders among the nodes that answer and have the file.
func (r *Registry) verifyCopies(
	ctx context.Context, nodes nodeSet, blobs map[digest.Digest]blobRow,
) map[digest.Digest]int {
	if len(blobs) == 0 {
		return nil
	}

	names := nodes.up(nodes.names())
	sizes := make([]map[digest.Digest]int64, len(names))

	var asking sync.WaitGroup
	for i, name := range names {
		asking.Go(func() { sizes[i], _ = r.askForCopies(ctx, name) }) // a silent server has no copy to count on
	}
	asking.Wait()

	copies := map[digest.Digest]int{}
	for id, row := range blobs {
		copies[id] = 0
		for i, name := range names {
			size, hasFile := sizes[i][id]
			if slices.Contains(row.Holders, name) && hasFile && size == row.Size {
				copies[id]++
			}
		}
	}

	return copies
}

// askForCopies returns the sizes of a server's files.
func (r *Registry) askForCopies(ctx context.Context, node string) (sizes map[digest.Digest]int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()

	body, err := r.peers.ask(ctx, node, http.MethodGet, "/copies", 0)
	if err != nil {
		return nil, err
	}
	defer body.Close()

	if err := json.NewDecoder(io.LimitReader(body, maxListingBytes)).Decode(&sizes); err != nil {
		return nil, fmt.Errorf("reading the list of the files of node %s: %w", node, err)
	}

	return sizes, nil
}

func (r *Registry) listCopies(w http.ResponseWriter, _ *http.Request) error {
	ids, err := r.dir.listBlobs()
	if err != nil {
		return fmt.Errorf("listing this node's blobs: %w", err)
	}

	sizes := map[digest.Digest]int64{}
	for _, id := range ids {
		if info, err := os.Stat(r.dir.blobPath(id)); err == nil {
			sizes[id] = info.Size()
		}
	}

	writeJSON(w, http.StatusOK, "application/json", sizes)
	return nil
}
