package scenarios

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/control/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// makeRowOld makes a node's row look as if an old release had begun its session.
func (s *simulation) makeRowOld(through *cluster.Node, name string) {
	rows := table.New[cluster.NodeInfo](through.Store, through.Nodes.Prefix())
	must(rows.Update(s.ctx, name, func(i *cluster.NodeInfo) error {
		i.Status.KeepFilesSession = 0
		return nil
	}))(s.t)
}

func TestOldWorkerIsRejected(t *testing.T) {
	withRogue(t, func(r *rogue) {
		var old heartbeat.Registration
		old.Attributes.Addrs = []netip.Addr{r.Node("w1").Addr().Addr()}

		_, err := workerapi.Register.Call(r.ctx, r.link.Call, old)
		if !errors.Is(err, raftstore.ErrVersion) || !strings.Contains(err.Error(), "too old") {
			t.Errorf("an old worker gets %v", err)
		}
	})
}

func TestSessionOfAnOldWorkerIsNotRenewed(t *testing.T) {
	withRogue(t, func(r *rogue) {
		worker := heartbeat.Registration{KnowsKeepFiles: true}
		worker.Attributes.Addrs = []netip.Addr{r.Node("w1").Addr().Addr()}
		session := must(workerapi.Register.Call(r.ctx, r.link.Call, worker))(t)
		for _, n := range r.Nodes() {
			if !n.IsWorker() {
				r.makeRowOld(n, "w1") // through each, so that each replica has it
			}
		}

		_, err := workerapi.Renew.Call(r.ctx, r.link.Call, session.Lease.ID)
		if !errors.Is(err, raftstore.ErrNoLease) {
			t.Errorf("its renewal gives %v", err)
		}
	})
}

func TestRowsAndLeasesOfAnOldReleaseBlockNoStart(t *testing.T) {
	names := []string{"n1", "n2", "n3"}
	for _, pause := range []time.Duration{0, 2 * failover} {
		simulate(t, cluster.LocalConfig{}, func(s *simulation) {
			for _, name := range names {
				s.makeRowOld(s.Node("n1"), name)
			}
			for _, name := range names {
				check(t, s.Node(name).Close())
			}

			for _, name := range names {
				must(s.Start(name))(t)
				time.Sleep(pause)
			}

			for _, name := range names {
				check(t, s.Node(name).WaitReady(s.ctx))
			}
		})
	}
}
