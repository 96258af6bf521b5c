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
)

// walledNetwork drops what its streams send to one address.
type walledNetwork struct {
	clusterparts.Network
	walled *atomic.Value
}

func (n walledNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return walledConn{c, n.walled}, nil
}

type walledConn struct {
	net.Conn
	walled *atomic.Value
}

func (c walledConn) Write(b []byte) (int, error) {
	if c.walled.Load() == c.RemoteAddr().String() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func TestClosedPortOfTheLeaderMovesNoPodOfOthers(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 20) {
		var walled atomic.Value
		addWall := func(cfg *cluster.Config) { cfg.Network = walledNetwork{cfg.Network, &walled} }

		simulate(t, cluster.LocalConfig{Configure: addWall}, func(s *simulation) {
			s.rollOut(s.Node("n1"), "default/web", webSet(3, "v1"))
			time.Sleep(failover * time.Duration(seed%23) / 23)

			leader := s.Node("n1").Store.Stats().Leader
			healthy, before := s.otherThan(leader), s.runs()
			walled.Store(s.Node(leader).Store.AdvertisedHost())
			time.Sleep(4 * failover)

			for _, run := range before {
				isKept := s.startsByPod()[run.Key()] == 1 && s.pod(healthy, run.Key()).Status.Node == run.Status.Node
				if run.Status.Node != leader && !isKept {
					s.t.Errorf("%s on %s was disturbed", run.Key(), run.Status.Node)
				}
			}

			if q := healthy.Store.Quorum(); q.HealthyVoters() != 2 {
				s.t.Errorf("the quorum is %+v", q)
			}
		})
	}
}
