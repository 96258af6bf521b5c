package scenarios

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestAcceptedConnectionsEndWithTheirPod(t *testing.T) {
	const grace = 3 * time.Second
	for name, c := range map[string]struct{ lingers, answers time.Duration }{
		"it returns":             {0, 0},
		"it finishes first":      {2 * time.Second, 2 * time.Second},
		"it outstays its period": {10 * time.Second, grace},
	} {
		echo := func(_ context.Context, r cluster.Running) error {
			l, err := r.Listen("")
			for err == nil {
				var conn net.Conn
				conn, err = l.Accept()
				if err == nil {
					go io.Copy(conn, conn)
				}
			}

			time.Sleep(c.lingers)
			return err
		}

		t.Run(name, func(t *testing.T) {
			onOneNode(t, cluster.Config{Run: echo}, func(s *simulation, n *cluster.Node) {
				set := webSet(1, "1")
				set.Pod.Grace = grace
				must(n.Services.Put(s.ctx, "default/web", webService()))(s.t)
				s.rollOut(n, "default/web", set)
				check(s.t, n.WaitRevision(s.ctx, n.Store.Revision()))
				conn := must(n.Dialer.DialContext(s.ctx, "tcp", "web.default:http"))(s.t)
				defer conn.Close()

				must(n.Sets.Delete(s.ctx, "default/web"))(s.t)
				began := time.Now()
				conn.SetDeadline(began.Add(20 * time.Second))
				_, err := conn.Read(make([]byte, 1))

				took := time.Since(began)
				if errors.Is(err, os.ErrDeadlineExceeded) || took < c.answers || took > c.answers+time.Second {
					s.t.Errorf("the connection ends after %v with %v, want %v", took, err, c.answers)
				}
			})
		})
	}
}

func TestRunIsNotCalledForAnAtMostOnePodThatHasStopped(t *testing.T) {
	scale.Gate(t)

	var calls atomic.Int32
	run := func(ctx context.Context, _ cluster.Running) error {
		calls.Add(1)
		<-ctx.Done()
		return nil
	}

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: run}}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/shard", workload.Set{
			Kind:     workload.StatefulSet,
			Replicas: 1,
			Pod:      workload.Pod{AtMostOne: true},
		})

		first := must(n.Pods.Get(s.ctx, "default/shard-0"))(s.t).Value.Status.Node
		s.Node(first).Close()
		time.Sleep(3 * failover)
		s.restart(first)
		time.Sleep(time.Second)
		if calls.Load() != 2 {
			s.t.Errorf("%d calls for a pod and its replacement", calls.Load())
		}
	})
}
