package registry_test

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func (m *member) expectRedundancy(want registry.Redundancy) {
	m.t.Helper()
	if got := must(m.CheckCopies(m.t.Context())); !reflect.DeepEqual(got, want) {
		m.t.Errorf("the redundancy is %+v; want %+v", got, want)
	}
}

// loseAndFill takes the layer from the servers, and leaves them no room for another copy.
func (s *site) loseAndFill(p picture, servers ...string) {
	for _, name := range servers {
		m := s.members[name]
		check(os.Remove(m.path(p.layer)))
		check(os.WriteFile(filepath.Join(m.dir, "ballast"), make([]byte, 63<<20), 0o600))
	}
}

func TestCheckCopiesAsksTheServers(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		p := newPicture(1000)
		s := newSlowlySweepingSite(t, p)
		m := s.members["n1"]
		m.expectRedundancy(registry.Redundancy{FailureTolerance: 2, FewestCopies: []string{app}})

		// The rows still name all three servers.
		m.pushArchive("other:1", newPicture(1))
		check(os.Remove(s.members["n2"].path(p.layer)))
		check(os.Truncate(s.members["n3"].path(p.layer), 1))
		m.expectRedundancy(registry.Redundancy{FailureTolerance: 0, FewestCopies: []string{app}})

		time.Sleep(2 * time.Minute)
		both := []string{app, registry.Host + "/other:1"}
		m.expectRedundancy(registry.Redundancy{FailureTolerance: 2, FewestCopies: both})

		// The cluster has not missed this server yet.
		s.Partition("n3")
		time.Sleep(3 * time.Second)
		m.expectRedundancy(registry.Redundancy{FailureTolerance: 1, FewestCopies: both})

		check(os.Remove(m.path(p.layer)))
		check(os.Remove(s.members["n2"].path(p.layer)))
		m.expectRedundancy(registry.Redundancy{FailureTolerance: 1, FewestCopies: both, Unavailable: []string{app}})
	})
}

func TestForgetNamesTheOnlyCopyOfAnImage(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		p := newPicture(2 << 20)
		s := newSlowlySweepingSite(t, p)
		n1 := s.Node("n1")
		s.members["n1"].pushArchive("other:1", newPicture(1))
		s.loseAndFill(p, "n1", "n2")

		check(s.Node("n3").Close())
		time.Sleep(2 * time.Minute)

		err := n1.Forget(t.Context(), "n3")
		loss, isLoss := errors.AsType[*cluster.LossError](err)
		if !isLoss || !slices.Equal(loss.AddonData, []string{"the image " + app}) {
			t.Fatal("got", err)
		}

		// The refusal has changed nothing, so the server comes back with the image.
		check(os.Remove(filepath.Join(s.members["n2"].dir, "ballast")))
		must(s.Start("n3"))
		time.Sleep(2 * time.Minute)

		check(s.Node("n3").Close())
		time.Sleep(2 * time.Minute)
		check(n1.Forget(t.Context(), "n3"))
		s.members["n1"].expectPull(app, p)
	})
}

func TestForcedForgetGivesUpAnImage(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		p := newPicture(2 << 20)
		s := newSlowlySweepingSite(t, p)
		s.loseAndFill(p, "n1", "n2")
		check(s.Node("n3").Close())
		time.Sleep(2 * time.Minute)

		check(s.Node("n1").ForgetWith(t.Context(), "n3", cluster.RemoveOptions{Force: true}))
		check(s.Node("n1").Forget(t.Context(), "n3"))
		if got := must(s.members["n1"].CheckCopies(t.Context())); !slices.Equal(got.Unavailable, []string{app}) {
			t.Errorf("the redundancy is %+v", got)
		}
	})
}
