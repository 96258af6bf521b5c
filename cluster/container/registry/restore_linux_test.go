package registry_test

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// newSiteOnDisk has one node, whose store is in its directory.
func newSiteOnDisk(t *testing.T) *site {
	s := &site{t: t, tune: func(p *cluster.Parts) { p.Store.FS = nil }}
	return openSite(s, 1, 0, nil, func(*registry.Config) {})
}

// backUp returns a function that restores the store of such a site, on the same disk.
func (s *site) backUp() (restore func()) {
	var file bytes.Buffer
	must(s.Node("n1").Store.Backup(s.t.Context(), &file))

	return func() {
		cfg := s.members["n1"].config
		check(s.Node("n1").Close())
		check(os.RemoveAll(filepath.Join(cfg.Dir, "store")))

		cfg.Addons = nil
		must(backup.Restore(s.t.Context(), cfg, &file, backup.RestoreOptions{}))
		check(must(s.Start("n1")).WaitReady(s.t.Context()))
	}
}

func (m *member) listNames() (names []string) {
	for _, img := range must(m.List(m.t.Context())) {
		names = append(names, img.Name)
	}
	return names
}

func TestRestoreKeepsTheImagesThatWerePushedSince(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, earlier, later, other := newSiteOnDisk(t), newPicture(1000), newPicture(1000), newPicture(1000)
		m := s.members["n1"]
		m.pushArchive("app:1", earlier)
		restore := s.backUp()

		time.Sleep(time.Second)
		m.pushArchive("app:1", later)
		m.pushArchive("other:1", other)
		m.pushBlob(201, []byte("of no image"))
		time.Sleep(time.Second)

		restore()
		time.Sleep(2 * time.Minute)
		m.expectPull(app, later)
		m.expectPull(registry.Host+"/other:1", other)
		if aside := m.files("set-aside"); aside != 1 {
			t.Errorf("%d files are set aside", aside)
		}

		// What the new store has known is collected as ever, and no restart brings it back.
		m.expect(202, "DELETE", "/v2/other/manifests/"+digest.FromBytes(other.manifest).String(), nil)
		time.Sleep(2 * time.Minute)
		check(s.Node("n1").Close())
		check(must(s.Start("n1")).WaitReady(t.Context()))
		time.Sleep(time.Minute)

		if len(s.holders(other.layer)) > 0 || m.files("set-aside") != 1 || m.files("repositories") != 1 {
			t.Errorf("files are left, beside the images %v", m.listNames())
		}
	})
}

func TestRestoredPodGetsItsNewestSave(t *testing.T) {
	scale.Gate(t)

	saved := workload.PodStatus{Phase: workload.Succeeded}
	running := workload.PodStatus{Node: "gone", Placement: 8, Phase: workload.Running}
	lost := running
	lost.Phase, lost.Exit, lost.Restarts = workload.Failed, &workload.Exit{Cause: cause.FilesLost}, 1

	for name, atBackup := range map[string]*workload.PodStatus{"saved": &saved, "running": &running, "new": nil} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, base := newSiteOnDisk(t), newPicture(1000)
				m := s.members["n1"]
				pod := workload.Pod{Namespace: "default", Name: "box", Image: app, KeepFiles: true}
				put := func(status workload.PodStatus) {
					pod.Status = status
					rows := schema.Unchecked[workload.Pod](s.Node("n1").Store, schema.Pods)
					must(rows.Put(t.Context(), pod.Key(), pod))
				}
				save := func(placement uint64) {
					name := schema.SaveName(pod.Key(), pod.Status.Created, placement)
					pod.Image = must(s.snapshot(t.Context(), app, name, newPodsNode(base.layer).answer))
					put(saved)
				}

				// The leader leaves the pod on a node that it only knows to be lost.
				must(s.Node("n1").Store.Put(t.Context(), schema.Nodes+"gone", []byte(`{"status":{"state":"Lost"}}`)))
				if atBackup != nil {
					save(7)
					put(*atBackup)
				}
				first, restore := pod.Image, s.backUp()

				save(8)
				time.Sleep(time.Minute) // the earlier save goes
				newest := pod.Image
				restore()
				time.Sleep(time.Minute)

				if _, err := s.Node("n1").Store.Get(t.Context(), schema.EnteringSaves+"n1"); err == nil {
					t.Error("the saved pods are still held back")
				}

				if atBackup == &running {
					if row := must(s.Node("n1").Pods.Get(t.Context(), pod.Key())); row.Value.Image != first {
						t.Fatalf("a pod that may have newer files has got %s", row.Value.Image)
					}
					pod.Image = first
					put(lost)
					time.Sleep(3 * time.Second)
				}

				if atBackup == nil {
					newest = strings.Replace(newest, "-saved/", "-restored/", 1)
				} else if row := must(s.Node("n1").Pods.Get(t.Context(), pod.Key())); !row.Value.Saved() ||
					row.Value.Image != newest {
					t.Fatalf("the pod has %s and %+v; want %s", row.Value.Image, row.Value.Status, newest)
				}

				time.Sleep(time.Minute)
				repository, _, _ := strings.Cut(newest, "@")
				m.expect(200, "GET", "/v2/"+strings.TrimPrefix(repository, registry.Host+"/")+"/manifests/8", nil)

				names, copies := m.listNames(), must(m.CheckCopies(t.Context()))
				if !slices.Equal(names, []string{repository + ":8"}) || copies.Unavailable != nil {
					t.Errorf("the registry has %v, and lacks %v", names, copies.Unavailable)
				}
			})
		})
	}
}

func TestRestoredSaveGoesOnceTheNewerFilesOfANodeAreSaved(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, base := newSiteOnDisk(t), newPicture(1000)
		pod := workload.Pod{Namespace: "default", Name: "box", Image: app, KeepFiles: true}
		save := func(placement, restored uint64) {
			name := schema.SaveName(pod.Key(), pod.Status.Created, placement)
			pod.Image = must(s.snapshot(t.Context(), app, name, newPodsNode(base.layer).answer))
			pod.Status = workload.PodStatus{Phase: workload.Succeeded, Restored: restored}
			must(schema.Unchecked[workload.Pod](s.Node("n1").Store, schema.Pods).Put(t.Context(), pod.Key(), pod))
		}

		restore := s.backUp()
		save(8, 0)
		time.Sleep(time.Minute)
		restore()
		time.Sleep(time.Minute)

		save(20, 9)
		time.Sleep(3 * time.Minute)

		repository, _, _ := strings.Cut(pod.Image, "@")
		if names := s.members["n1"].listNames(); !slices.Equal(names, []string{repository + ":20"}) {
			t.Errorf("the registry has %v", names)
		}
	})
}

// A node without the addon stands for one whose registry is slower than its joining.
func TestRestoreHoldsSavedPodsBackBeforeTheRegistryRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSiteOnDisk(t)
		s.members["n1"].pushArchive("app:1", newPicture(1000))

		var file bytes.Buffer
		must(s.Node("n1").Store.Backup(t.Context(), &file))
		check(s.Node("n1").Close())

		cfg := s.members["n1"].config
		cfg.Addons = nil
		check(os.RemoveAll(filepath.Join(cfg.Dir, "store")))
		must(backup.Restore(t.Context(), cfg, &file, backup.RestoreOptions{}))

		bare := must(cluster.Open(cfg))
		defer bare.Close()

		if _, err := bare.Store.Get(t.Context(), schema.EnteringSaves+"n1"); err != nil {
			t.Errorf("nothing holds back the saved pods: %v", err)
		}
	})
}
