package registry

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/snapshots"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// basePrefix, before a repository, marks a blob that a node has sent as a layer of that repository's image. So the
// snapshots of all pods with that image share one copy. Nobody can pull from such a name.
const basePrefix = "_base/"

// incomingSnapshot is one call of Session.Snapshot. The pod's node may be compromised.
type incomingSnapshot struct {
	*ownReservations
	request snapshots.Request
	target  imageName
	// savedBytes is what may come beyond Config.MaxBlobBytes, so that a pod within its limit on disk can be saved.
	savedBytes int64

	// These are set once the offer is accepted.
	manifest manifest
	data     []byte
	own      []digest.Digest // the blobs that are not the base's
}

// receiveSnapshot is a snapshots.Receiver.
func (r *Registry) receiveSnapshot(ctx context.Context, q snapshots.Request) (pinned string, err error) {
	target, err := parseTarget(q.Name)
	if err == nil {
		_, err = parseName(target.String()) // with the host it may be too long for a pod
	}
	if err != nil {
		reason := fmt.Sprintf("is %.100q; must be like saved/alice:1", q.Name)
		return "", &clusterparts.FieldError{Object: "Snapshot", Path: "name", Reason: reason}
	}

	if err := q.MayPut(r.tags.Prefix() + tagKey(target.repository, target.tag)); err != nil {
		return "", err
	}

	err = r.call(ctx, func(ctx context.Context) error {
		in := &incomingSnapshot{ownReservations: r.newReservations(), request: q, target: target}
		pinned, err = in.run(ctx)
		in.release(ctx)
		if err != nil {
			in.discardBlobs()
			return err
		}

		r.trimReplaced(ctx, target.repository, target.tag)
		return nil
	})
	if err != nil {
		return "", fmt.Errorf("registry: saving pod %s as %s: %w", q.Pod, q.Name, err)
	}

	return pinned, nil
}

// run sets the tag only after the pod's node has reported success.
func (in *incomingSnapshot) run(ctx context.Context) (string, error) {
	answer, err := in.callNode(ctx)
	if err != nil {
		return "", err
	}

	if in.data == nil { // the runner keeps its snapshots itself
		name, err := parseName(answer)
		isElsewhere := isImported(name.repository) && strings.HasSuffix(name.repository, "/"+in.target.repository)
		if err != nil || name.repository != in.target.repository && !isElsewhere {
			return "", fmt.Errorf("the pod's node answers with another image, %.100q", answer)
		}
		return answer, nil
	}

	id := digest.FromBytes(in.data)
	err = in.storeManifest(ctx, in.target.repository, id, []string{in.target.tag}, in.manifest, in.data)
	return imageName{repository: in.target.repository, digest: id}.String(), err
}

// callNode stores the blobs that the pod's node sends during the call, and returns the call's result.
func (in *incomingSnapshot) callNode(ctx context.Context) (answer string, err error) {
	// The first cause counts. A failed call does not cancel the storing, which would leave a file without its row.
	call, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	fromNode, toRegistry := io.Pipe()
	fromRegistry, toNode := io.Pipe()

	var calling sync.WaitGroup
	calling.Go(func() {
		defer fromRegistry.Close()
		defer toRegistry.Close()

		answer, err = in.request.Call(call, snapshots.Link{Reader: fromRegistry, Writer: toRegistry})
		if err != nil {
			fail(err)
		}
	})

	if err := in.receiveBlobs(ctx, snapshots.Link{Reader: fromNode, Writer: toNode}); err != nil {
		fail(err)
	}

	fromNode.Close()
	toNode.Close()
	calling.Wait()
	return answer, context.Cause(call)
}

func (in *incomingSnapshot) receiveBlobs(ctx context.Context, node snapshots.Link) error {
	var offer blobshare.Offer
	if err := blobshare.ReadMessage(node, &offer); errors.Is(err, io.EOF) {
		return nil
	} else if err != nil {
		return fmt.Errorf("reading what the pod's node offers: %w", err)
	}

	if err := in.acceptOffer(offer); err != nil {
		return err
	}

	row, err := in.node.Pods.Get(ctx, in.request.Pod)
	if err != nil {
		return fmt.Errorf("reading the pod: %w", err)
	}

	source := in.findSource(row.Value)
	in.savedBytes = in.allowanceForSave(row.Value)

	missing, err := in.mountBase(ctx, source)
	if err != nil {
		return err
	}

	// A save that has failed is repeated, so one that cannot fit must not send anything.
	var bytes int64
	for _, blob := range missing {
		bytes += blob.Size
	}
	if err := in.ensureRoom(ctx, string(in.dir), bytes); err != nil {
		return err
	}

	if err := blobshare.WriteMessage(node, blobshare.Wanted{Blobs: digestsOf(missing)}); err != nil {
		return fmt.Errorf("asking the pod's node for the blobs: %w", err)
	}

	for _, blob := range missing {
		if err := in.receiveBlob(ctx, blob, node, source); err != nil {
			return fmt.Errorf("receiving %s: %w", blob.Digest, err)
		}
	}

	return nil
}

func digestsOf(blobs []oci.Descriptor) (ids []digest.Digest) {
	for _, blob := range blobs {
		ids = append(ids, blob.Digest)
	}
	return ids
}

// acceptOffer writes the manifest here, so that it is nothing but an image.
func (in *incomingSnapshot) acceptOffer(offer blobshare.Offer) error {
	offer.Config.MediaType = oci.MediaTypeImageConfig
	data, _ := json.Marshal(oci.Manifest{ // it was JSON
		Versioned: specs.Versioned{SchemaVersion: 2},
		MediaType: oci.MediaTypeImageManifest,
		Config:    offer.Config,
		Layers:    offer.Layers,
	})

	m, err := parseManifest("", data)
	if err != nil {
		return err
	}

	isOdd := func(blob oci.Descriptor) bool { return blob.Size < 0 || len(blob.URLs) > 0 }
	if len(m.Layers) == 0 || m.Config.Size > maxManifestBytes || slices.ContainsFunc(m.references(), isOdd) {
		return invalidManifest("the pod's node offers no snapshot")
	}

	const framingBytes = 4096 // of an empty layer, with room to spare
	changes := m.Layers[len(m.Layers)-1]
	if (changes.Size-framingBytes)/2 > in.request.MaxBytes {
		return fmt.Errorf("%w: the pod's node offers more than MaxBytes", session.ErrLimit)
	}

	in.manifest = m
	in.data = data
	in.own = []digest.Digest{changes.Digest, m.Config.Digest, digest.FromBytes(data)}
	return nil
}

// findSource returns the repository of the container's image, by the pod's row.
func (in *incomingSnapshot) findSource(p workload.Pod) (repository string) {
	container, _ := p.FindContainer(in.request.Container)
	name, err := parseName(container.Image)
	if err != nil { // a runner has chosen the image
		return in.target.repository
	}

	return name.repository
}

// allowanceForSave returns the pod's limit on disk if this snapshot is its save, and otherwise 0.
func (in *incomingSnapshot) allowanceForSave(p workload.Pod) int64 {
	const disk = "ephemeral-storage"

	saveName := schema.SaveName(p.Key(), p.Status.Created, p.Status.Placement)
	if p.Status.Stop != workload.Save || in.request.Name != saveName {
		return 0
	}
	return min(cmp.Or(p.Limits[disk], p.TotalLimit(disk)), 1<<50)
}

// mountBase returns the blobs that the node must send. It takes only those of the pod's own image on trust, since
// naming a digest must not be the key to another image.
func (in *incomingSnapshot) mountBase(ctx context.Context, source string) (missing []oci.Descriptor, err error) {
	blobs := in.manifest.references()
	if err := in.add(ctx, append(digestsOf(blobs), digest.FromBytes(in.data))...); err != nil {
		return nil, err
	}

	isSource := func(repository string) bool { return strings.TrimPrefix(repository, basePrefix) == source }
	left := in.cfg.MaxBlobBytes + in.savedBytes
	for _, blob := range blobs {
		isListed := slices.Contains(digestsOf(missing), blob.Digest)
		if isListed || in.mountBlob(ctx, in.target.repository, blob.Digest, isSource) == nil {
			continue
		}
		if blob.Size > left {
			return nil, fmt.Errorf("%w: the layers that the registry lacks have more than its MaxBlobBytes, %d",
				session.ErrLimit, in.cfg.MaxBlobBytes)
		}

		left -= blob.Size
		missing = append(missing, blob)
	}

	return missing, nil
}

func (in *incomingSnapshot) receiveBlob(ctx context.Context, blob oci.Descriptor, node io.Reader, source string) error {
	err := in.storeBlob(ctx, in.target.repository, blob.Digest, io.LimitReader(node, blob.Size), blob.Size)
	if err != nil || slices.Contains(in.own, blob.Digest) {
		return err
	}

	return in.mountBlob(ctx, basePrefix+source, blob.Digest, func(name string) bool {
		return name == in.target.repository
	})
}

// discardBlobs leaves the base's layers to the collector, so that the next attempt need not send them again.
func (in *incomingSnapshot) discardBlobs() {
	ctx, cancel := context.WithTimeout(in.life, releaseTimeout)
	defer cancel()

	in.releaseBlobs(ctx, []*storedManifest{{manifestRow: manifestRow{Blobs: in.own}}})
}
