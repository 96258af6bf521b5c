package scenarios

import (
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func askNode(n *cluster.Node, path string) (status int, body string) {
	w := httptest.NewRecorder()
	n.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w.Code, w.Body.String()
}

func expectMetrics(t *testing.T, n *cluster.Node, lines ...string) {
	t.Helper()
	_, text := askNode(n, "/metrics")
	for _, line := range lines {
		if !strings.Contains(text, "\n"+line) {
			t.Errorf("the metrics lack %s", line)
		}
	}
}

func TestNodeWithAStoppedPartIsNotReady(t *testing.T) {
	onOneNode(t, cluster.Config{}, func(_ *simulation, n *cluster.Node) {
		check(t, n.DNS.Close())
		status, why := askNode(n, "/readyz")
		if status != http.StatusServiceUnavailable || !strings.Contains(why, "DNS") {
			t.Error(status, why)
		}
	})
}

func TestNodeHasTheLabelsOfItsPlatform(t *testing.T) {
	onOneNode(t, cluster.Config{Labels: clusterparts.Labels{"beta.kubernetes.io/arch": "own"}},
		func(s *simulation, n *cluster.Node) {
			s.rollOut(n, "default/a", workload.Set{Replicas: 1, Pod: workload.Pod{NodeSelector: clusterparts.Labels{
				"kubernetes.io/os":        runtime.GOOS,
				"beta.kubernetes.io/os":   runtime.GOOS,
				"kubernetes.io/arch":      runtime.GOARCH,
				"beta.kubernetes.io/arch": "own",
			}}})
		})
}

func TestPendingPodSaysWhatItWaitsFor(t *testing.T) {
	for want, configure := range map[string]func(*cluster.Config){
		"no nodes available to schedule pods: none runs pods": func(c *cluster.Config) { c.Run = nil },
		"it waits for the claim a/data, which does not exist": nil,
	} {
		simulate(t, cluster.LocalConfig{Nodes: 1, Configure: configure}, func(s *simulation) {
			n := s.Node("n1")
			must(n.Pods.Put(s.ctx, "a/p", workload.Pod{Claims: []string{"data"}}))(t)
			time.Sleep(time.Second)
			if s.pod(n, "a/p").Status.Message != want {
				t.Errorf("%q, not %q", s.pod(n, "a/p").Status.Message, want)
			}
		})
	}
}

func TestInvalidNameIsQuoted(t *testing.T) {
	_, err := cluster.Open(cluster.Config{Name: "My-Laptop", Dir: t.TempDir()})
	if err == nil || !strings.Contains(err.Error(), `"My-Laptop"`) {
		t.Error(err)
	}
}

func TestHeartbeatOfTheStoreFollowsFailover(t *testing.T) {
	for failover, want := range map[time.Duration]time.Duration{
		2 * time.Minute: 6 * time.Second,
		time.Hour:       time.Minute,
	} {
		tune := func(p *cluster.Parts) {
			if p.Store.HeartbeatTimeout != want {
				t.Errorf("Failover %v gives %v", failover, p.Store.HeartbeatTimeout)
			}
			if failover < time.Hour {
				p.Store.DeadAfter = time.Minute // which the store would refuse with that heartbeat
			}
		}
		onOneNode(t, cluster.Config{Failover: failover, Tune: tune}, func(*simulation, *cluster.Node) {})
	}
}
