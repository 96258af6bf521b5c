package registry_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/internal/base/snapshots"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// podsNode stands for the node that is asked for a snapshot.
type podsNode struct {
	offer  blobshare.Offer
	blobs  map[digest.Digest][]byte
	result error
	wanted blobshare.Wanted
}

func newPodsNode(base []byte) *podsNode {
	n := &podsNode{blobs: map[digest.Digest][]byte{}}
	add := func(data []byte) oci.Descriptor {
		n.blobs[digest.FromBytes(data)] = data
		return oci.Descriptor{Digest: digest.FromBytes(data), Size: int64(len(data))}
	}

	changes := newPicture(100)
	n.offer = blobshare.Offer{Config: add(changes.config), Layers: []oci.Descriptor{add(base), add(changes.layer)}}
	return n
}

func (n *podsNode) answer(_ context.Context, link snapshots.Link) (string, error) {
	check(blobshare.WriteMessage(link, n.offer))
	if err := blobshare.ReadMessage(link, &n.wanted); err != nil {
		return "", err
	}

	for _, id := range n.wanted.Blobs {
		link.Write(n.blobs[id])
	}

	return "", n.result
}

// snapshot asks n1 for a snapshot of a pod with an image.
func (s *site) snapshot(
	ctx context.Context, from, to string, call func(context.Context, snapshots.Link) (string, error),
) (string, error) {
	return s.snapshotAs(ctx, func(string) error { return nil }, from, to, call)
}

func (s *site) snapshotAs(
	ctx context.Context, mayPut func(key string) error, from, to string,
	call func(context.Context, snapshots.Link) (string, error),
) (string, error) {
	key := "default/" + digest.FromString(from).Encoded()[:8]
	must(s.Node("n1").Pods.Put(ctx, key, workload.Pod{Image: from}))

	receive := s.Node("n1").Internals().SnapshotReceiver()
	return receive(ctx, snapshots.Request{Pod: key, Name: to, MaxBytes: 1 << 20, MayPut: mayPut, Call: call})
}

func TestSnapshotsShareTheirBase(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, pushed, outside := newSite(t, 3, nil), newPicture(1000), newPicture(1000)
		s.members["n1"].push("1", pushed)

		for _, c := range []struct {
			from, to string
			base     []byte
			isSent   bool
		}{
			{app, "saved/a", pushed.layer, false},
			{"python:3", "saved/b", outside.layer, true},
			{"python:3", "saved/c", outside.layer, false},
			{"other:1", "saved/d", outside.layer, true}, // a digest is no proof
			{"other:1", "saved/e", pushed.layer, true},
		} {
			n := newPodsNode(c.base)
			must(s.snapshot(t.Context(), c.from, c.to, n.answer))
			if slices.Contains(n.wanted.Blobs, digest.FromBytes(c.base)) != c.isSent || len(s.holders(c.base)) != 3 {
				t.Errorf("for %s the registry wants %v, and %v have the base", c.to, n.wanted, s.holders(c.base))
			}
		}

		m, layer := s.members["n2"], digest.FromBytes(outside.layer).String()
		check(m.Remove(t.Context(), registry.Host+"/saved/b", registry.RemoveOptions{}))
		m.expect(404, "GET", "/v2/saved/b/blobs/"+layer, nil)
		m.expect(200, "GET", "/v2/saved/c/blobs/"+layer, nil)

		check(m.Remove(t.Context(), registry.Host+"/saved/c", registry.RemoveOptions{}))
		check(m.Remove(t.Context(), registry.Host+"/saved/d", registry.RemoveOptions{}))
		if left := s.holders(outside.layer); left != nil {
			t.Errorf("the base stays on %v", left)
		}
	})
}

func TestRefusedSnapshotLeavesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, base := newSite(t, 1, nil), newPicture(1000)
		m := s.members["n1"]
		m.push("1", base)
		before := m.files("blobs")

		for name, c := range map[string]struct {
			change func(*podsNode)
			want   error
		}{
			"large changes": {func(n *podsNode) { n.offer.Layers[1].Size = 3 << 20 }, session.ErrLimit},
			"large base":    {func(n *podsNode) { n.offer.Layers[0] = oci.Descriptor{Digest: digest.FromString(""), Size: 1 << 40} }, session.ErrLimit},
			"no layers":     {func(n *podsNode) { n.offer.Layers = nil }, image.ErrInvalid},
			"no digest":     {func(n *podsNode) { n.offer.Config.Digest = "../x" }, image.ErrInvalid},
			"negative size": {func(n *podsNode) { n.offer.Config.Size = -1 }, image.ErrInvalid},
			"other bytes":   {func(n *podsNode) { n.blobs[n.offer.Layers[1].Digest][0]++ }, image.ErrInvalid},
			"cut off":       {func(n *podsNode) { n.blobs[n.offer.Layers[1].Digest] = []byte{1} }, image.ErrInvalid},
			"late failure":  {func(n *podsNode) { n.result = errors.ErrUnsupported }, errors.ErrUnsupported},
		} {
			n := newPodsNode(base.layer)
			c.change(n)
			if _, err := s.snapshot(t.Context(), app, "saved:1", n.answer); !errors.Is(err, c.want) {
				t.Errorf("%s: %v; want %v", name, err, c.want)
			}
			if m.files("blobs") != before || m.files("uploads") != 0 || len(must(m.List(t.Context()))) != 1 {
				t.Fatalf("%s: something is left", name)
			}
		}

		another := func(context.Context, snapshots.Link) (string, error) { return app, nil }
		if got, err := s.snapshot(t.Context(), app, "saved:1", another); err == nil {
			t.Errorf("a node can pass %s off as the snapshot", got)
		}

		client := func(key string) error {
			if !strings.HasPrefix(key, "/registry.cluster.local/1/tags/saved/") {
				return raftstore.ErrDenied
			}
			return nil
		}
		must(s.snapshotAs(t.Context(), client, app, "saved/alice:1", newPodsNode(base.layer).answer))
		_, err := s.snapshotAs(t.Context(), client, app, "app:1", newPodsNode(base.layer).answer)
		if !errors.Is(err, raftstore.ErrDenied) {
			t.Errorf("a client moves a tag that it may not write: %v", err)
		}
	})
}
