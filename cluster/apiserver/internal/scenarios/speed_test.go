package scenarios

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
)

// These are for profiles. The figures are those of bench.

func BenchmarkCreate(b *testing.B) {
	for plural, body := range map[string]string{
		"configmaps": `{"metadata": {"name": "o%d", "labels": {"app": "web"}}, "data": {"settings": "x"}}`,
		"pods":       `{"metadata": {"name": "o%d", "labels": {"app": "web"}}, "spec": {"containers": [{"name": "a", "image": "web", "ports": [{"containerPort": 80}]}]}}`,
	} {
		b.Run(plural, func(b *testing.B) {
			unscheduled := cluster.Config{Failover: time.Minute, Tune: func(p *cluster.Parts) { p.Scheduler = nil }}
			c := servertest.Start(b, servertest.Config{
				Cluster: cluster.LocalConfig{Node: unscheduled},
			}).With("Content-Type", "application/json")
			var count atomic.Int64
			b.SetParallelism(16)
			b.ResetTimer()

			b.RunParallel(func(pb *testing.PB) {
				for pb.Next() {
					r, w := httptest.NewRequest("POST", "https://api"+coreNS+plural,
						strings.NewReader(fmt.Sprintf(body, count.Add(1)))), httptest.NewRecorder()
					r.Header = c.Header.Clone()
					c.Server.Handler().ServeHTTP(w, r)
					if w.Code != http.StatusCreated {
						b.Error(w.Body)
					}
				}
			})
		})
	}
}

func BenchmarkWatchedRollout(b *testing.B) {
	c := servertest.Start(b, servertest.Config{
		Cluster: cluster.LocalConfig{
			Node: cluster.Config{Failover: time.Minute, PodNetwork: cluster.PodNetwork{NodeBits: 12}},
		},
	})

	go io.Copy(io.Discard, c.Send("GET", coreNS+"pods?watch=1", "").Body)
	c.Do("POST", coreNS+"services", "{metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}")
	for i := 0; b.Loop(); i++ {
		c.Do("APPLY", appsNS+"deployments/web?fieldManager=m", strings.NewReplacer("image: a",
			fmt.Sprint("image: a", i), "10m", "0").Replace(plainDeployment("web", 500, "")))
		if _, err := c.Node("n1").Manifests.Wait(b.Context(), "Deployment/default/web"); err != nil {
			b.Fatal(err)
		}
	}
}
