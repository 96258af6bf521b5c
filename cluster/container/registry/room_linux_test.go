package registry_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/statfs"
)

// newRoomSite has disks of 64 MiB, of which 9.6 must stay free. No timer ends during its test.
func newRoomSite(t *testing.T, nodes int) (*site, *member) {
	s := newSiteWith(t, nodes, 0, nil, func(cfg *registry.Config) {
		cfg.CollectAfter, cfg.KeepUnused = time.Hour, 24*time.Hour
	})
	time.Sleep(5 * time.Second) // the nodes compare their files with the store
	return s, s.members["n1"]
}

func (m *member) leaveFree(bytes int64) {
	free := must(statfs.OfPath(m.dir)).Available
	check(os.WriteFile(filepath.Join(m.dir, "filler"), make([]byte, free-bytes), 0o600))
}

func (m *member) askFor(status int, blob []byte) {
	m.t.Helper()
	m.expect(status, "HEAD", "/v2/app/blobs/"+digest.FromBytes(blob).String(), nil)
}

// pushAsDocker asks for each blob before and after it sends the blob.
func (m *member) pushAsDocker(tag string, p picture) {
	m.t.Helper()
	for _, blob := range [][]byte{p.layer, p.config} {
		m.askFor(404, blob)
		m.pushBlob(201, blob)
		m.askFor(200, blob)
	}
	m.expect(201, "PUT", "/v2/app/manifests/"+tag, p.manifest)
}

func TestRemovalFreesWhatHasJustBeenPushed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, m := newRoomSite(t, 3)
		m.pushAsDocker("1", newPicture(1000))
		m.push("1", newPicture(1000))

		platform := newPicture(1000)
		m.pushAsDocker(digest.FromBytes(platform.manifest).String(), platform)
		m.expect(201, "PUT", "/v2/app/manifests/1", indexOf(archiveFiles{}.addPicture(platform)))

		must(m.Prune(t.Context(), registry.PruneOptions{}))
		s.expectFiles(4)
		check(m.Remove(t.Context(), app, registry.RemoveOptions{}))
		s.expectFiles(0)

		p := newPicture(1000)
		m.push("1", p)
		m.expect(202, "DELETE", "/v2/app/manifests/"+digest.FromBytes(p.manifest).String(), nil)
		s.expectFiles(0)
	})
}

func TestAFinishedPushEndsOnlyItsOwnReservations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, m := newRoomSite(t, 1)
		p := newPicture(1000)

		// A slow client sends the blobs, and a fast one pushes the same image meanwhile.
		m.pushBlob(201, p.layer)
		m.pushBlob(201, p.config)
		m.push("1", p)
		check(m.Remove(t.Context(), app, registry.RemoveOptions{Force: true}))

		m.expect(201, "PUT", "/v2/app/manifests/1", p.manifest)
		m.expect(200, "GET", "/v2/app/blobs/"+digest.FromBytes(p.layer).String(), nil)
		check(m.Remove(t.Context(), app, registry.RemoveOptions{}))
		s.expectFiles(0)
	})
}

func TestPushesCollectAndThenStopShortOfDiskPressure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, m := newRoomSite(t, 3)
		for _, m := range s.members {
			m.leaveFree(13 << 20)
		}

		const size = 1 << 20
		used := newPicture(size)
		m.push("1", used)
		s.putPod("web", workload.Pod{Image: pinnedName(used)})
		for range 6 {
			m.pushAsDocker("1", newPicture(size))
		}

		// The last unused image makes room for this one, and nothing does for the next.
		m.push("2", newPicture(size))
		refusal := m.expect(507, "PATCH", m.expect(202, "POST", "/v2/app/blobs/uploads/", nil).Header().Get("Location"),
			newPicture(size).layer)
		if !strings.Contains(refusal.Body.String(), "the disk of server n1 is too full") {
			t.Error("the refusal is", refusal.Body)
		}

		m.expectNames(app, registry.Host+"/app:2", pinnedName(used))
		for name, m := range s.members {
			if free := must(statfs.OfPath(m.dir)).Available; free < 9<<20 || m.files("uploads") > 0 {
				t.Errorf("%s has %d bytes free, and %d uploads", name, free, m.files("uploads"))
			}
		}
	})
}

func TestCopiesStopShortOfDiskPressure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, m := newRoomSite(t, 3)
		s.members["n3"].leaveFree(10 << 20)

		files, _ := layoutOf("1", newPicture(1<<20))
		_, err := m.PushArchive(t.Context(), files.reader(), "app:1")
		if !errors.Is(err, image.ErrDiskFull) || !strings.Contains(fmt.Sprint(err), "server n3") {
			t.Error("the error is", err)
		}

		m.expectNames()
		if left := m.files("blobs"); left > 0 {
			t.Errorf("the refused push has left %d blobs", left)
		}
	})
}

func TestArchivesAndSnapshotsKeepTheConfiguredThreshold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSite(&site{t: t, nodesDir: t.TempDir(), tune: func(p *cluster.Parts) {
			p.Pressure = &cluster.PressureConfig{Disk: 1 << 60, Measure: func() cluster.Room { return cluster.Room{} }}
		}}, 1, 0, nil, func(*registry.Config) {})
		m := s.members["n1"]

		// The threshold is that of the node's own disk. The image store is on it, and the registry is not.
		files, _ := layoutOf("1", newPicture(1000))
		if _, err := m.PushArchive(t.Context(), files.reader(), "app:1"); !errors.Is(err, image.ErrDiskFull) {
			t.Error("pushing an archive:", err)
		}

		const size = 1 << 20
		m.leaveFree(10 << 20)
		node, changes := newPodsNode(newPicture(1000).layer), make([]byte, size)
		id := digest.FromBytes(changes)
		node.blobs[id], node.offer.Layers[1] = changes, oci.Descriptor{Digest: id, Size: size}
		if _, err := s.snapshot(t.Context(), app, "saved/a", node.answer); !errors.Is(err, image.ErrDiskFull) {
			t.Error("saving a pod:", err)
		}
		s.expectFiles(0)

		check(os.Remove(filepath.Join(m.dir, "filler")))
		must(s.snapshot(t.Context(), app, "saved/a", node.answer))
	})
}
