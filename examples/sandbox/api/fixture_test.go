package api_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/examples/sandbox/api"
)

const fromPool = `{"pool": "shell"}`

var smallPool = api.Pool{Buffer: 1, CPU: 100, Memory: 16, Disk: 1, PIDs: 16}

type fixture struct {
	*testing.T
	nodes      *cluster.LocalCluster
	node       *cluster.Node
	service    *api.Service
	handler    http.Handler
	removed    []string // the images
	removalErr error
	alice, bob client
}

// withService runs a test in virtual time, on one server with pretended containers.
func withService(t *testing.T, test func(*fixture)) { withWorkers(t, 0, test) }

// withWorkers is like withService. If there are workers, only they run sandboxes.
func withWorkers(t *testing.T, workers int, test func(*fixture)) {
	if workers > 0 {
		skipIfShort(t)
	}

	synctest.Test(t, func(t *testing.T) {
		containers := &runnertest.Containers{
			Programs: map[string]runnertest.Program{"flood": flood, "mixed": mixed},
			Images:   map[string]fs.FS{"shell:1": fstest.MapFS{}},
		}
		cfg := cluster.LocalConfig{Nodes: 1, Workers: workers, InMemory: true, Node: cluster.Config{
			Run:       withWebServer(containers.Run),
			Failover:  30 * time.Second,
			Resources: map[string]int64{"cpu": 1000, "memory": 1 << 30, "pids": 1000, "ephemeral-storage": 1 << 30},
		}}
		cfg.Configure = func(node *cluster.Config) {
			if node.Name == "n1" {
				node.Addons = []cluster.Addon{ingress.Addon(ingress.Config{})}
			}
		}

		defer containers.Close()

		nodes := must(cluster.Local(t.Context(), cfg))
		defer nodes.Close()

		f := &fixture{T: t, nodes: nodes, node: nodes.Node("n1")}
		if workers > 0 {
			f.check(f.node.Cordon(t.Context(), "n1"))
		}

		f.service = api.New(f.node, func(_ context.Context, name string) error {
			f.removed = append(f.removed, name)
			return f.removalErr
		})
		f.handler = f.service.Handler(api.Ports{Domain: "example.net"})

		f.check(f.service.SetPool(t.Context(), "shell", "shell:1", smallPool))
		must(f.node.Sets.Wait(t.Context(), "sandboxes/shell"))
		f.alice, f.bob = f.newClient("alice"), f.newClient("bob")

		test(f)
	})
}

func skipIfShort(t *testing.T) {
	if testing.Short() {
		t.Skip("a costly test; it runs without -short")
	}
}

// flood prints 5 MiB.
func flood(_ context.Context, p *runnertest.Process) error {
	_, err := io.WriteString(p.Stdout, strings.Repeat("x", 5<<20))
	return err
}

// mixed writes 3 MiB and a last word to its standard error, and fails.
func mixed(_ context.Context, p *runnertest.Process) error {
	fmt.Fprint(p.Stdout, "out")
	fmt.Fprint(p.Stderr, strings.Repeat("x", 3<<20), "last")
	return io.EOF
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (f *fixture) check(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// expectPods returns the pods of sandboxes, once the cluster has settled.
func (f *fixture) expectPods(want int) (pods []workload.Pod) {
	f.Helper()
	time.Sleep(3 * time.Second)

	for row, err := range f.node.Pods.All(f.Context()) {
		f.check(err)
		if strings.HasPrefix(row.Value.Owner, "/sandbox/") {
			pods = append(pods, row.Value)
		}
	}

	if len(pods) != want {
		f.Fatalf("%d pods belong to sandboxes; want %d", len(pods), want)
	}
	return pods
}

type client struct {
	*fixture
	token string
}

func (f *fixture) newClient(name string) client {
	return client{f, must(f.service.CreateKey(f.Context(), name, api.Quota{Sandboxes: 3, Snapshots: 1}))}
}

type recorder struct{ *httptest.ResponseRecorder }

func (recorder) SetWriteDeadline(time.Time) error { return nil }

func (c client) send(request, body string) (status int, answer string) {
	method, path, _ := strings.Cut(request, " ")
	r := httptest.NewRequestWithContext(c.Context(), method, "/v1/"+path, strings.NewReader(body))
	r.Header.Set("Authorization", "Bearer "+c.token)

	w := recorder{httptest.NewRecorder()}
	c.handler.ServeHTTP(w, r)
	return w.Code, w.Body.String()
}

func (c client) expect(request, body string, wantStatus int, wantPart string) string {
	c.Helper()
	status, answer := c.send(request, body)
	if status != wantStatus || !strings.Contains(answer, wantPart) {
		c.Errorf("%s %.200s: got %d %.400s; want %d with %q", request, body, status, answer, wantStatus, wantPart)
	}
	if strings.Contains(answer, "raftstore") || strings.Contains(answer, "/cluster/") {
		c.Errorf("%s: the answer tells of the store: %.400s", request, answer)
	}

	return answer
}

func (c client) do(request, body string) string {
	c.Helper()
	return c.expect(request, body, http.StatusOK, "")
}

func decode[T any](answer string) (v T) {
	err := json.Unmarshal([]byte(answer), &v)
	return must(v, err)
}
