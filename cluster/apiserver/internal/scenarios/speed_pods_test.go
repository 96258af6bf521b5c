package scenarios

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
)

// measuredPods take a name, which is also an argument of the pod, and so makes each spec unique.
func measuredPods() map[string]string {
	var variables []string
	for i := range 15 {
		variables = append(variables, fmt.Sprintf(`{"name":"SHOP_SETTING_%d","value":"https://backend-%[1]d.shop.svc:8443"}`, i))
	}

	const (
		resources = `"resources":{"requests":{"cpu":"100m","memory":"128Mi"},"limits":{"cpu":"1","memory":"512Mi"}}`
		probe     = `{"httpGet":{"path":"/healthz","port":"http"},"initialDelaySeconds":5,"periodSeconds":10}`
		security  = `"securityContext":{"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"runAsUser":1000}`
	)

	return map[string]string{
		"small": `{"metadata":{"name":"%[1]s","labels":{"app":"web"}},"spec":{"containers":[{"name":"main","image":"web",
			"command":["/bin/web","%[2]s","8080"],"ports":[{"name":"http","containerPort":8080}],
			"resources":{"requests":{"cpu":"100m","memory":"128Mi"}}}]}}`,
		"chart": `{"metadata":{"name":"%[1]s","labels":{"app.kubernetes.io/name":"shop","app.kubernetes.io/instance":"shop"}},
			"spec":{"containers":[{"name":"main","image":"registry.example/shop/web:1.2.3","args":["-id","%[2]s"],
			"ports":[{"name":"http","containerPort":8080}],"env":[` + strings.Join(variables, ",") + `],
			"readinessProbe":` + probe + `,"livenessProbe":` + probe + `,` + resources + `,` + security + `,
			"volumeMounts":[{"name":"config","mountPath":"/etc/shop"},{"name":"tls","mountPath":"/etc/tls","readOnly":true},
			{"name":"scratch","mountPath":"/tmp"}]},
			{"name":"exporter","image":"registry.example/shop/exporter:4.5","ports":[{"name":"metrics","containerPort":9100}],
			` + resources + `,` + security + `}],"volumes":[{"name":"config","configMap":{"name":"shop"}},
			{"name":"tls","secret":{"secretName":"shop"}},{"name":"scratch","emptyDir":{}}]}}`,
	}
}

func startUnscheduled(b *testing.B) *servertest.Cluster {
	node := cluster.Config{Failover: time.Minute, Tune: func(p *cluster.Parts) { p.Scheduler = nil }}
	return servertest.Start(b, servertest.Config{Cluster: cluster.LocalConfig{Node: node}})
}

// droppedAnswer keeps only the code.
type droppedAnswer struct{ *httptest.ResponseRecorder }

func (droppedAnswer) Write(data []byte) (int, error) { return len(data), nil }

func callHandler(c *servertest.Client, method, path, body string) {
	r := httptest.NewRequest(method, "https://api"+path, strings.NewReader(body))
	r.Header = c.Header.Clone()
	w := droppedAnswer{httptest.NewRecorder()}

	c.Server.Handler().ServeHTTP(w, r)
	if w.Code >= http.StatusMultipleChoices {
		c.T.Errorf("%s %s: %d", method, path, w.Code)
	}
}

func createMeasuredPods(c *servertest.Client, format string, count int, areDistinct bool) {
	var next atomic.Int64
	var clients sync.WaitGroup
	for range 32 {
		clients.Go(func() {
			for i := next.Add(1); i <= int64(count); i = next.Add(1) {
				name := fmt.Sprint("pod", i)
				argument := "same"
				if areDistinct {
					argument = name
				}

				callHandler(c, "POST", coreNS+"pods", fmt.Sprintf(format, name, argument))
			}
		})
	}

	clients.Wait()
}

func BenchmarkCreateDistinctPods(b *testing.B) {
	for size, format := range measuredPods() {
		b.Run(size, func(b *testing.B) {
			c := startUnscheduled(b)
			b.ReportAllocs()
			b.ResetTimer()
			createMeasuredPods(c.Client, format, b.N, true)
		})
	}
}

// BenchmarkFirstList lists 1,000 pods on a server that has just opened.
func BenchmarkFirstList(b *testing.B) {
	for size, format := range measuredPods() {
		b.Run(size, func(b *testing.B) {
			c := startUnscheduled(b)
			createMeasuredPods(c.Client, format, 1000, false)
			b.ReportAllocs()

			for b.Loop() {
				b.StopTimer()
				fresh := servertest.Serve(b, c.Node("n1"), nil)
				b.StartTimer()

				callHandler(fresh, "GET", coreNS+"pods", "")

				b.StopTimer()
				fresh.Server.Close()
				b.StartTimer()
			}
		})
	}
}
