package registry_test

import (
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// damageRow overwrites a row of the registry, such as "tags/app@/1".
func (s *site) damageRow(key, value string) {
	must(s.Node("n1").Store.Put(s.t.Context(), "/registry.cluster.local/1/"+key, []byte(value)))
}

func (s *site) damageManifest(p picture) {
	s.damageRow("manifests/app@/"+digest.FromBytes(p.manifest).String(), `{"blobs": [`)
}

func (m *member) expectDamaged(want ...string) {
	m.t.Helper()
	var listed []string
	for _, img := range must(m.List(m.t.Context())) {
		if img.Damaged {
			listed = append(listed, img.Name)
		}
	}

	checked := must(m.CheckCopies(m.t.Context())).Damaged
	if !slices.Equal(listed, want) || !slices.Equal(checked, want) {
		m.t.Errorf("List has the damaged images %q, and CheckCopies %q; want %q", listed, checked, want)
	}
}

func (m *member) expectPruned(want ...string) {
	m.t.Helper()
	var names []string
	for _, img := range must(m.Prune(m.t.Context(), registry.PruneOptions{})) {
		names = append(names, img.Name)
	}

	if !slices.Equal(names, want) {
		m.t.Errorf("Prune has removed %q; want %q", names, want)
	}
}

func TestDamagedRowIsRebuiltAndLosesNothing(t *testing.T) {
	scale.Gate(t)

	for _, value := range []string{`{"blobs": [`, `{}`} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 1, nil)
			m := s.members["n1"]

			own := newPicture(1000)
			files, index := layoutOf("1", own, newPictureFor(otherArchitecture, 1))
			must(m.PushArchive(t.Context(), files.reader(), "app:1"))
			m.pushArchive("app:platform", own)
			replaced := m.pushArchive("other:1", newPicture(1))
			m.pushArchive("other:1", newPicture(1))

			// The platforms now look like images that nothing needs.
			s.damageRow("manifests/app@/"+index, value)
			m.expectDamaged(app)
			m.expectPruned(replaced)
			check(m.Remove(t.Context(), registry.Host+"/app:platform", registry.RemoveOptions{}))

			time.Sleep(collectionTime)
			m.expectDamaged()
			m.expectNames(app, registry.Host+"/other:1")
			m.expectPull(app, own)
			s.expectFiles(1 + 3*3)
		})
	}
}

func TestDamagedImageKeepsTheLayersThatItShares(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, nil)
		m, p := s.members["n1"], newPicture(1000)
		m.pushArchive("app:1", p)
		m.pushArchive("other:1", p)

		s.damageManifest(p)
		check(m.Remove(t.Context(), registry.Host+"/other:1", registry.RemoveOptions{}))

		time.Sleep(collectionTime)
		m.expectPull(app, p)
	})
}

func TestDamageThatCannotBeRebuiltHasAWayBack(t *testing.T) {
	scale.Gate(t)

	damages := map[string]func(*site, picture){
		"tag": func(s *site, _ picture) { s.damageRow("tags/app@/1", "7") },
		"manifest": func(s *site, p picture) {
			s.damageManifest(p)
			check(os.Remove(s.members["n1"].path(p.manifest)))
		},
	}

	for name, damage := range damages {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, m := newCollectingSite(t, 1, 0)
				p := newPicture(1000)
				m.pushArchive("app:1", p)

				damage(s, p)
				time.Sleep(collectionTime)
				m.expectDamaged(app)
				if len(s.holders(p.layer)) == 0 {
					t.Error("the layer was collected")
				}

				m.pushArchive("app:1", p)
				m.expectDamaged()
				m.expectPull(app, p)

				// The collector goes on without a restart.
				damage(s, p)
				time.Sleep(collectionTime)
				check(m.Remove(t.Context(), app, registry.RemoveOptions{}))
				time.Sleep(collectionTime)
				m.expectNames()
				s.expectFiles(0)
			})
		})
	}
}

func TestServerLeavesInSpiteOfADamagedRow(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		p := newPicture(1000)
		s := newSlowlySweepingSite(t, p)
		s.damageManifest(p)
		for _, name := range []string{"n2", "n3"} {
			check(os.Remove(s.members[name].path(p.layer)))
		}

		check(s.Node("n1").Leave(t.Context()))
		time.Sleep(2 * time.Minute)
		s.members["n2"].expectPull(app, p)
	})
}
