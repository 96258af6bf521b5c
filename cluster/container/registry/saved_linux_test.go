package registry_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/snapshots"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestSavesStayJustAsLongAsTheirPodNeedsThem(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, base := newSite(t, 1, nil), newPicture(1000)
		m, n := s.members["n1"], s.Node("n1")
		expect := func(when string, images int) {
			time.Sleep(30 * time.Second)
			if list := must(m.List(t.Context())); len(list) != images {
				t.Fatalf("%s the registry has %v; want %d images", when, list, images)
			}
		}

		// The leader leaves the pod alone, since its node never stops it.
		rows := schema.Unchecked[workload.Pod](n.Store, schema.Pods)
		pod := workload.Pod{Namespace: "default", Name: "box", Image: app, KeepFiles: true}
		pod.Status = workload.PodStatus{Node: "n1", Placement: 7, Phase: workload.Running, Stop: workload.Save}
		must(rows.Put(t.Context(), pod.Key(), pod))

		save := func(placement uint64) string {
			name := schema.SaveName(pod.Key(), pod.Status.Created, placement)
			return must(s.snapshot(t.Context(), app, name, newPodsNode(base.layer).answer))
		}

		pod.Image = save(7)
		save(7) // of a deposed leader
		save(6) // of an earlier life
		expect("during the save", 2)

		pod.Status = workload.PodStatus{Phase: workload.Succeeded}
		must(rows.Put(t.Context(), pod.Key(), pod))
		expect("after the save", 1)

		err := m.Remove(t.Context(), pod.Image, registry.RemoveOptions{})
		if !errors.As(err, new(*registry.InUseError)) {
			t.Errorf("removing the image of a saved pod: %v", err)
		}

		must(n.Pods.Delete(t.Context(), pod.Key()))
		expect("after the pod", 0)
		if left := m.files("blobs"); left > 0 {
			t.Errorf("%d blobs are left", left)
		}
	})
}

func TestSaveWithinItsPodsLimitMayPassMaxBlobBytes(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		const size = 33 << 20
		s, node := newSite(t, 1, nil), newPodsNode(newPicture(1000).layer)
		n, changes := s.Node("n1"), make([]byte, size)
		id := digest.FromBytes(changes)
		node.blobs[id], node.offer.Layers[1] = changes, oci.Descriptor{Digest: id, Size: size}

		pod := workload.Pod{Namespace: "default", Name: "box", Image: app, KeepFiles: true}
		pod.Status = workload.PodStatus{Node: "n1", Placement: 7, Phase: workload.Running, Stop: workload.Save}
		saveName := schema.SaveName(pod.Key(), pod.Status.Created, 7)

		for _, c := range []struct {
			name  string
			limit int64
			want  error
		}{{"snapshot:1", size, session.ErrLimit}, {saveName, 0, session.ErrLimit}, {saveName, size, nil}} {
			pod.Limits = map[string]int64{"ephemeral-storage": c.limit}
			must(schema.Unchecked[workload.Pod](n.Store, schema.Pods).Put(t.Context(), pod.Key(), pod))

			q := snapshots.Request{Pod: pod.Key(), Name: c.name, MaxBytes: 2 * size, Call: node.answer}
			q.MayPut = func(string) error { return nil }
			if _, err := n.Internals().SnapshotReceiver()(t.Context(), q); !errors.Is(err, c.want) {
				t.Errorf("%s with a limit of %d: %v; want %v", c.name, c.limit, err, c.want)
			}
		}
	})
}
