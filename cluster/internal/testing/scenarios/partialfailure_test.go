package scenarios

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// gatedNetwork opens no new connection to one address.
type gatedNetwork struct {
	clusterparts.Network
	gated *atomic.Value
}

func (n gatedNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if n.gated.Load() == address {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return n.Network.DialContext(ctx, network, address)
}

// The faulty server runs the controllers but only follows in the store, so no handover of the store's helps.
func TestPartlyFailedLeaderStopsNoOtherNode(t *testing.T) {
	scale.Gate(t)

	for _, fault := range []string{"hung disk", "port drops all", "port drops new"} {
		t.Run(fault, func(t *testing.T) {
			var walled, gated atomic.Value
			disks := map[string]*disk.Disk{"n1": disk.New(), "n2": disk.New(), "n3": disk.New()}
			configure := func(cfg *cluster.Config) {
				cfg.Network = gatedNetwork{walledNetwork{cfg.Network, &walled}, &gated}
				if storeDisk, isServer := disks[cfg.Name]; isServer {
					cfg.Tune = func(p *cluster.Parts) { p.Store.FS = storeDisk }
				}
			}

			simulate(t, withWorkers(6, cluster.LocalConfig{Configure: configure}), func(s *simulation) {
				s.rollOut(s.Node("n1"), "default/web", webSet(9, "v1"))

				faulty := s.makeOneNodeLeadAll()
				healthy, before := s.otherThan(faulty), s.runs()
				check(s.t, s.Node(faulty).Store.TransferLeadership(s.ctx, healthy.Name()))
				time.Sleep(failover)

				switch address := s.Node(faulty).Store.AdvertisedHost(); fault {
				case "hung disk":
					repaired := make(chan struct{})
					defer close(repaired)
					disks[faulty].Intercept(func(disk.Op) disk.Fault { <-repaired; return disk.Fault{} })
				case "port drops all":
					walled.Store(address)
				case "port drops new":
					gated.Store(address)
				}

				began := time.Now()
				s.rollOut(healthy, "default/later", webSet(9, "v1"))
				if took := time.Since(began); took > 4*failover {
					s.t.Errorf("a new set took %v", took)
				}

				time.Sleep(2 * failover)
				for _, run := range before {
					if run.Status.Node != faulty && s.startsByPod()[run.Key()] != 1 {
						s.t.Errorf("%s on %s was disturbed", run.Key(), run.Status.Node)
					}
				}
			})
		})
	}
}
