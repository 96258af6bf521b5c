package registry_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// collectionTime is enough for an unused image and its files to go.
const collectionTime = 3 * time.Minute

func newCollectingSite(t *testing.T, nodes, maxReplaced int) (*site, *member) {
	s := newSiteWith(t, nodes, 0, nil, func(cfg *registry.Config) {
		cfg.KeepUnused = 30 * time.Second
		cfg.MaxReplaced = maxReplaced
	})
	return s, s.members["n1"]
}

func (m *member) expectNames(want ...string) {
	m.t.Helper()
	var names []string
	for _, img := range must(m.List(m.t.Context())) {
		names = append(names, img.Name)
	}

	if !slices.Equal(names, slices.Sorted(slices.Values(want))) {
		m.t.Errorf("the registry has %q; want %q", names, want)
	}
}

func (s *site) expectFiles(want int) {
	s.t.Helper()
	for name, m := range s.members {
		if got := m.files("blobs"); got != want {
			s.t.Errorf("%s has %d files; want %d", name, got, want)
		}
	}
}

func (s *site) putPod(name string, pod workload.Pod) {
	must(s.Node("n1").Pods.Put(s.t.Context(), "default/"+name, pod))
}

func (s *site) deletePod(name string) { must(s.Node("n1").Pods.Delete(s.t.Context(), "default/"+name)) }

func pinnedName(p picture) string {
	return registry.Host + "/app@" + digest.FromBytes(p.manifest).String()
}

func TestCollectionSparesWhatIsNamedByDigest(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, m := newCollectingSite(t, 1, 0)
		node := s.Node("n1")
		push := func() string { return m.pushArchive("app:1", newPicture(1)) }
		ofPod, ofInit, ofRevision, ofSet, ofCronJob := push(), push(), push(), push(), push()

		// A platform of an index is named, and the index is not.
		platform := newPicture(1)
		files, _ := layoutOf("1", platform, newPictureFor(otherArchitecture, 1))
		must(m.PushArchive(t.Context(), files.reader(), "app:1"))
		push()
		push()

		s.putPod("a", workload.Pod{Image: ofPod, Init: []workload.Container{{Name: "init", Image: ofInit}}})
		s.putPod("b", workload.Pod{Image: pinnedName(platform)})
		for _, name := range []string{ofRevision, ofSet} {
			must(node.Sets.Put(t.Context(), "default/web", workload.Set{Pod: workload.Pod{Image: name}}))
			time.Sleep(5 * time.Second)
		}

		escaped := strings.ReplaceAll(ofCronJob, "/", `\/`) // as PHP writes JSON
		must(node.Manifests.Put(t.Context(), "CronJob/default/yearly", fmt.Appendf(nil, `{"apiVersion": "batch/v1",
"kind": "CronJob", "metadata": {"name": "yearly"}, "spec": {"schedule": "0 0 1 6 *", "jobTemplate": {"spec":
{"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "%s"}]}}}}}}`, escaped)))

		time.Sleep(collectionTime)
		m.expectNames(app, ofPod, ofInit, ofRevision, ofSet, ofCronJob, pinnedName(platform))
		m.expectPull(pinnedName(platform), platform)
		s.expectFiles(7 * 3)

		for _, img := range must(m.List(t.Context())) {
			if img.Name == ofRevision && !slices.Equal(img.UsedBy, []string{"a revision of set default/web"}) {
				t.Error("the revision's image is used by", img.UsedBy)
			}
		}

		s.deletePod("a")
		s.deletePod("b")
		must(node.Sets.Delete(t.Context(), "default/web"))
		must(node.Manifests.Delete(t.Context(), "CronJob/default/yearly"))
		time.Sleep(collectionTime)
		m.expectNames(app)
		s.expectFiles(3)
	})
}

func TestOldestUnusedImagesGoWhenTheDiskFills(t *testing.T) {
	for _, keep := range []time.Duration{24 * time.Hour, 0} {
		synctest.Test(t, func(t *testing.T) {
			s := newSiteWith(t, 1, 0, nil, func(cfg *registry.Config) { cfg.KeepUnused = keep })
			m := s.members["n1"]
			push := func(name string) string { return m.pushArchive(name, newPicture(2<<20)) }
			used, oldest, older, newer := push("app:1"), push("other:1"), push("app:1"), push("app:1")
			push("app:1")
			push("other:1")
			s.putPod("a", workload.Pod{Image: used})

			other := registry.Host + "/other:1"
			time.Sleep(collectionTime)
			m.expectNames(app, other, used, oldest, older, newer)

			// Of 64 MiB, 7 are left and 9.6 are wanted.
			check(os.WriteFile(filepath.Join(m.dir, "filler"), make([]byte, 45<<20), 0o600))
			time.Sleep(collectionTime)
			if keep == 0 {
				m.expectNames(app, other, used, oldest, older, newer)
				return
			}
			m.expectNames(app, other, used, newer)

			// A push does not leave the disk short until the next regular sweep.
			m.pushArchive("third:1", newPicture(2<<20))
			time.Sleep(3 * time.Second)
			m.expectNames(app, other, used, registry.Host+"/third:1")
		})
	}
}

func TestCollectionSparesTheImageOfAVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, m := newCollectingSite(t, 1, 0)
		push := func() string { return m.pushArchive("app:1", newPicture(1)) }
		ofPod, ofManifest := push(), push()
		push()

		s.putPod("a", workload.Pod{Volumes: []workload.Volume{{Name: "v", Image: ofPod}}})
		node := s.Node("n1")
		must(node.Manifests.Put(t.Context(), "CronJob/default/yearly", fmt.Appendf(nil, `{"apiVersion": "batch/v1",
"kind": "CronJob", "metadata": {"name": "yearly"}, "spec": {"schedule": "0 0 1 6 *", "jobTemplate": {"spec":
{"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "other"}],
"volumes": [{"name": "v", "image": {"reference": %q}}]}}}}}}`, ofManifest)))

		time.Sleep(collectionTime)
		m.expectNames(app, ofPod, ofManifest)
	})
}

func TestCollectionSparesWhatAPodMayRunByAMovedTag(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, m := newCollectingSite(t, 1, 0)
		first := m.pushArchive("app:1", newPicture(1))
		s.putPod("before", workload.Pod{Image: app, PullPolicy: workload.PullAlways})
		m.pushArchive("app:1", newPicture(1))
		s.putPod("after", workload.Pod{Image: app, PullPolicy: workload.PullAlways})

		m.pushArchive("app:2", newPicture(1))
		m.pushArchive("app:2", newPicture(1))
		time.Sleep(collectionTime)
		m.expectNames(app, first, registry.Host+"/app:2")

		// The node of this pod may still have the first image under the tag.
		s.putPod("cached", workload.Pod{Image: app, PullPolicy: workload.PullIfNotPresent})
		s.deletePod("before")
		time.Sleep(collectionTime)
		m.expectNames(app, first, registry.Host+"/app:2")

		s.deletePod("cached")
		time.Sleep(collectionTime)
		m.expectNames(app, registry.Host+"/app:2")
	})
}

func TestPushesToOneTagLevelOff(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, m := newCollectingSite(t, 3, 1)
		var pinned []string
		for i := range 5 {
			pinned = append(pinned, m.pushArchive("app:1", newPicture(1000)))
			s.expectFiles(min(i+1, 2) * 3)
		}
		m.expectNames(app, pinned[3])

		// A client may still deploy these by their digests.
		for range 3 {
			m.push("1", newPicture(1000))
		}
		s.expectFiles(4 * 3)

		time.Sleep(collectionTime)
		m.expectNames(app)
		s.expectFiles(3)
	})
}

func TestRemovalSparesAPushInProgress(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, m := newCollectingSite(t, 3, 0)
		p, client := newPicture(1000), s.members["n2"]

		// The client is told not to send the blobs, and then their only image goes.
		m.pushArchive("app:1", p)
		client.expect(200, "HEAD", "/v2/app/blobs/"+digest.FromBytes(p.layer).String(), nil)
		client.expect(200, "HEAD", "/v2/app/blobs/"+digest.FromBytes(p.config).String(), nil)
		check(m.Remove(t.Context(), app, registry.RemoveOptions{}))
		time.Sleep(15 * time.Second)
		client.expect(201, "PUT", "/v2/app/manifests/"+digest.FromBytes(p.manifest).String(), p.manifest)

		// The index follows its platforms.
		if pruned := must(m.Prune(t.Context(), registry.PruneOptions{})); len(pruned) > 0 {
			t.Error("pruned:", pruned)
		}
		client.expect(201, "PUT", "/v2/app/manifests/1", indexOf(archiveFiles{}.addPicture(p)))

		time.Sleep(collectionTime)
		m.expectNames(app)
		m.expectPull(app, p)
	})
}

func TestPushesAndRemovalsOfTheSameBlobs(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, _ := newCollectingSite(t, 3, 1)
		p := newPicture(1000)

		var clients sync.WaitGroup
		for name, m := range s.members {
			clients.Go(func() {
				for range 5 {
					m.pushArchive(name+":1", p)
					m.expect(200, "GET", "/v2/"+name+"/blobs/"+digest.FromBytes(p.layer).String(), nil)
					check(m.Remove(t.Context(), registry.Host+"/"+name+":1", registry.RemoveOptions{}))
				}
			})
		}

		clients.Wait()
		time.Sleep(collectionTime)
		s.expectFiles(0)
	})
}

func TestRowsOfTheApplicationAreUsers(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, p := newSite(t, 1, nil), newPicture(1000)
		m := s.members["n1"]
		files, _ := layoutOf("1", p)
		must(m.PushArchive(t.Context(), files.reader(), "app:1"))

		m.AddUsers("/app/")
		must(s.Node("n1").Store.Put(t.Context(), "/app/kept", []byte(`{"image":"`+pinnedName(p)+`"}`)))

		err := m.Remove(t.Context(), pinnedName(p), registry.RemoveOptions{})
		if inUse, ok := errors.AsType[*registry.InUseError](err); !ok || !slices.Contains(inUse.UsedBy, "/app/kept") {
			t.Errorf("removing the image: %v", err)
		}

		check(m.Remove(t.Context(), app, registry.RemoveOptions{}))
		must(m.Prune(t.Context(), registry.PruneOptions{}))
		m.expectPull(pinnedName(p), p)
	})
}

func TestRemoveLooksFirst(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, p := newSite(t, 2, nil), newPicture(1000)
		m := s.members["n1"]
		files, id := layoutOf("1", p, newPictureFor(otherArchitecture, 1))
		must(m.PushArchive(t.Context(), files.reader(), "app:1"))
		must(m.PushArchive(t.Context(), files.reader(), "app:2"))
		s.putPod("web", workload.Pod{Image: app})

		index := registry.Host + "/app@" + id
		for _, name := range []string{app, index, pinnedName(p)} {
			err := m.Remove(t.Context(), name, registry.RemoveOptions{})
			inUse, ok := errors.AsType[*registry.InUseError](err)
			if !ok || !slices.Contains(inUse.UsedBy, "pod default/web") {
				t.Errorf("%s: %v", name, err)
			}
		}

		for _, path := range []string{"manifests/1", "manifests/" + id, "blobs/" + digest.FromBytes(p.layer).String()} {
			m.expect(409, "DELETE", "/v2/app/"+path, nil)
		}
		m.expectPull(app, p)

		check(m.Remove(t.Context(), registry.Host+"/app:2", registry.RemoveOptions{}))
		m.expectNames(app)

		// The pod may run the image, so only the tag goes.
		check(m.Remove(t.Context(), app, registry.RemoveOptions{Force: true}))
		m.expectNames(index)
		s.expectFiles(7)

		check(m.Remove(t.Context(), index, registry.RemoveOptions{Force: true}))
		m.expectNames()
		s.expectFiles(0)

		for _, name := range []string{app, index} {
			if err := m.Remove(t.Context(), name, registry.RemoveOptions{}); !errors.Is(err, image.ErrNotFound) {
				t.Errorf("%s again: %v", name, err)
			}
		}
	})
}

func TestImagesOfEarlierVersionsStayUntilPrune(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, m := newCollectingSite(t, 1, 1)
		store := s.Node("n1").Store
		old := []string{m.pushArchive("app:1", newPicture(1)), m.pushArchive("app:1", newPicture(1))}

		// Those versions wrote only these fields.
		for _, name := range old {
			_, id, _ := strings.Cut(name, "@")
			key := "/registry.cluster.local/1/manifests/app@/" + id

			var row struct {
				MediaType string   `json:"mediaType"`
				Blobs     []string `json:"blobs"`
			}
			check(json.Unmarshal(must(store.Get(t.Context(), key)).Value, &row))
			must(store.Put(t.Context(), key, must(json.Marshal(row))))
		}

		for range 3 {
			m.pushArchive("app:1", newPicture(1))
		}
		time.Sleep(collectionTime)
		m.expectNames(app, old[0], old[1])

		s.putPod("web", workload.Pod{Image: old[0]})
		found := must(m.Prune(t.Context(), registry.PruneOptions{DryRun: true}))
		if len(found) != 1 || found[0].Name != old[1] || !found[0].Pushed.IsZero() {
			t.Error("a dry run finds", found)
		}
		m.expectNames(app, old[0], old[1])

		must(m.Prune(t.Context(), registry.PruneOptions{}))
		m.expectNames(app, old[0])
		s.expectFiles(2 * 3)
	})
}

func TestImportByDigestAndSignaturesStay(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		_, m := newCollectingSite(t, 1, 0)
		p := newPicture(1)
		_, id := layoutOf("", p)
		files, _ := layoutOf("corp.test/app@"+id, p)
		must(m.Import(t.Context(), files.reader()))

		m.push("1", p)
		subject := must(json.Marshal(archiveFiles{}.addPicture(p)))
		signature := fmt.Appendf(nil, `{"schemaVersion":2,"manifests":[],"subject":%s}`, subject)
		path := "/v2/app/manifests/" + digest.FromBytes(signature).String()
		m.expect(201, "PUT", path, signature)

		time.Sleep(collectionTime)
		m.expectNames(app, "corp.test/app@"+id)
		m.expect(200, "GET", path, nil)

		check(m.Remove(t.Context(), app, registry.RemoveOptions{}))
		m.expect(404, "GET", path, nil)
		m.expectPull("corp.test/app@"+id, p)
	})
}
