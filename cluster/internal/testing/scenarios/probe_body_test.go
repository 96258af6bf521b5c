package scenarios

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestProbeWhoseBodyStallsDoesNotPass(t *testing.T) {
	var stalls atomic.Bool
	respond := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if stalls.Load() {
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}
	})

	serve := func(_ context.Context, r cluster.Running) error {
		listener, err := r.Listen("")
		if err != nil {
			return err
		}

		r.Agent.Started(nil)
		server := &http.Server{Handler: respond}
		return errors.Join(server.Serve(listener), server.Close())
	}
	run := func(ctx context.Context, r cluster.Running) error { return runner.RunContainers(ctx, r, serve) }

	onOneNode(t, cluster.Config{Run: run}, func(s *simulation, n *cluster.Node) {
		stalls.Store(true)
		p := podWithSpec(t, `"containers": [{"name": "c", "image": "web", "ports": [{"containerPort": 80}],
			"livenessProbe": {"httpGet": {"port": 80, "path": "/"}},
			"readinessProbe": {"httpGet": {"port": 80, "path": "/"}}}]`)
		must(n.Pods.Put(s.ctx, lifeKey, p))(t)

		// A kubelet discards such a result.
		time.Sleep(2 * time.Minute)
		if status := s.pod(n, lifeKey).Status; status.Ready || status.Restarts > 0 {
			t.Errorf("the pod of a manifest has the status %+v", status)
		}

		const ofGo = "default/of-go"
		stalls.Store(false)
		must(n.Pods.Put(s.ctx, ofGo, workload.Pod{Ports: p.Ports, Liveness: p.Liveness, Readiness: p.Readiness}))(t)
		s.within(time.Minute, "both are ready", func() bool {
			return s.pod(n, lifeKey).Status.Ready && s.pod(n, ofGo).Status.Ready
		})

		stalls.Store(true)
		s.within(2*time.Minute, "the pod from Go is restarted", func() bool {
			return s.pod(n, ofGo).Status.Restarts > 0
		})
		if status := s.pod(n, lifeKey).Status; !status.Ready || status.Restarts > 0 {
			t.Errorf("the pod of a manifest has the status %+v", status)
		}
	})
}
