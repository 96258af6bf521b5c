package scenarios

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// servers are pods whose listeners outlive the node process.
type servers struct {
	mu        sync.Mutex
	listeners map[string]net.Listener // by the pod's key
}

func (s *servers) Run(ctx context.Context, r cluster.Running) error {
	s.mu.Lock()
	if s.listeners[r.Key()] == nil && len(r.Ports) > 0 && ctx.Err() == nil {
		l, err := r.Network.Listen(ctx, "tcp", r.Addr("").String())
		if err != nil {
			s.mu.Unlock()
			return err
		}

		s.listeners[r.Key()] = l
		go func() {
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				_, _ = io.WriteString(c, r.Name) // a probe does not read
				c.Close()
			}
		}()
	}
	s.mu.Unlock()

	<-ctx.Done()
	if errors.Is(context.Cause(ctx), cluster.ErrNodeClosed) {
		return cluster.ErrDetached
	}

	s.kill(r.Key())
	return nil
}

func (s *servers) kill(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.listeners[key]; l != nil {
		l.Close()
		delete(s.listeners, key)
	}
}

// The pods of a node that is away stay ready for as long as they live, and no longer.
func TestDeadPodsOfANodeThatIsAway(t *testing.T) {
	scale.Gate(t)

	for _, mode := range []state.NetworkMode{cluster.Loopback, cluster.SharedAddress} {
		runtime := &servers{listeners: map[string]net.Listener{}}
		simulate(t, cluster.LocalConfig{
			Node: cluster.Config{Run: runtime.Run, PodNetwork: cluster.PodNetwork{Mode: mode}},
		}, func(s *simulation) {
			n, onN3 := s.Node("n1"), map[string]string{"kubernetes.io/hostname": "n3"}
			pods := map[string]workload.Pod{"dies": {Ports: httpPort}, "lives": {Ports: httpPort}, "portless": {}}
			for name, p := range pods {
				p.NodeSelector = onN3
				must(n.Pods.Put(s.ctx, "default/"+name, p))(t)
			}

			readyAre := func(dies, lives, portless bool) func() bool {
				ready := func(name string) bool { return s.pod(n, "default/"+name).Status.Ready }
				return func() bool {
					return ready("dies") == dies && ready("lives") == lives && ready("portless") == portless
				}
			}

			s.within(failover, "all are ready", readyAre(true, true, true))
			check(t, s.Node("n3").Shutdown(s.ctx))
			time.Sleep(2 * failover)
			s.within(0, "all stay ready", readyAre(true, true, true))
			runtime.kill("default/dies")
			s.within(failover/2, "the dead pod is not ready", readyAre(false, true, true))
			s.Partition("n3")
			s.within(failover/2, "with the machine all are gone", readyAre(false, false, false))
			s.Heal()
			s.restart("n3")
			s.within(4*failover, "all are ready again", readyAre(true, true, true))
		})
	}
}
