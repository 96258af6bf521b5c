package registry_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// newSlowlySweepingSite has three servers with the image app, and sweeps once a minute, as by default.
func newSlowlySweepingSite(t *testing.T, p picture) *site {
	s := newSiteWith(t, 3, 0, nil, func(cfg *registry.Config) { cfg.CollectAfter = time.Hour })
	time.Sleep(10 * time.Second) // for the first sweeps
	s.members["n1"].pushArchive("app:1", p)
	return s
}

func (m *member) expectCopies(want int) {
	m.t.Helper()
	if images := must(m.List(m.t.Context())); len(images) != 1 || images[0].Copies != want {
		m.t.Errorf("the registry has %+v; want one image with %d copies", images, want)
	}
}

func TestLeavingServerHandsOverItsImages(t *testing.T) {
	scale.Gate(t)

	for name, opts := range map[string]cluster.RemoveOptions{"unforced": {}, "forced": {Force: true}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPicture(1000)
				s := newSlowlySweepingSite(t, p)
				for _, name := range []string{"n2", "n3"} {
					check(os.Remove(s.members[name].path(p.layer)))
				}

				check(s.Node("n1").LeaveWith(t.Context(), opts))
				if holders := s.holders(p.layer); !slices.Equal(holders, []string{"n2", "n3"}) {
					t.Error("holders:", holders)
				}
				s.members["n2"].expectPull(app, p)
			})
		})
	}
}

func TestServerWithTheOnlyCopyOfAnImageStays(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		p := newPicture(2 << 20)
		s := newSlowlySweepingSite(t, p)
		s.loseAndFill(p, "n2", "n3")

		err := s.Node("n1").Leave(t.Context())
		loss, isLoss := errors.AsType[*cluster.LossError](err)
		if !isLoss || !slices.Equal(loss.AddonData, []string{"the image " + app}) {
			t.Fatal("got", err)
		}

		// One other copy is enough.
		check(os.Remove(filepath.Join(s.members["n2"].dir, "ballast")))
		check(s.Node("n1").Leave(t.Context()))
		s.members["n2"].expectPull(app, p)
	})
}

func TestLastServerLeavesWithItsImages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, nil)
		s.members["n1"].pushArchive("app:1", newPicture(1))
		check(s.Node("n1").Leave(t.Context()))
	})
}

func TestDisksCanBeReplacedInTurn(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		p := newPicture(1000)
		s := newSlowlySweepingSite(t, p)
		for _, name := range []string{"n1", "n2", "n3"} {
			check(s.Node(name).Close())
			check(os.RemoveAll(filepath.Join(s.members[name].dir, "blobs")))
			must(s.Start(name))

			time.Sleep(20 * time.Second)
			s.expectFiles(3)
			s.members[name].expectCopies(3)
		}

		check(s.Node("n3").Close())
		time.Sleep(20 * time.Second)
		s.members["n1"].expectCopies(2)
		s.members["n1"].expectPull(app, p)
	})
}
