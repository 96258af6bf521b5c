package container_test

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

// origin is a registry with one image under all names, for the user ann. It holds back the second half of the layer
// until open is closed.
type origin struct {
	host    string
	open    chan struct{}
	waiting atomic.Int32

	manifests atomic.Int32 // the requests for them that have logged in
}

func newOrigin(t *testing.T) *origin {
	layer := append(bytes.Clone(busyboxLayer()), make([]byte, 1024)...) // another than the machine has
	config := configOf(`"Entrypoint":["echo","from"],"Cmd":["the image"],`, layer)
	manifest := fmt.Appendf(nil,
		`{"schemaVersion":2,"config":{"mediaType":"application/vnd.oci.image.config.v1+json","digest":%q,"size":%d},`+
			`"layers":[{"mediaType":"application/vnd.oci.image.layer.v1.tar","digest":%q,"size":%d}]}`,
		digestOf(config),
		len(config), digestOf(layer), len(layer))

	files := map[string][]byte{
		"1":                manifest,
		digestOf(manifest): manifest,
		digestOf(config):   config,
		digestOf(layer):    layer,
	}

	o := &origin{open: make(chan struct{})}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		data := files[path.Base(r.URL.Path)]
		if user, password, _ := r.BasicAuth(); user != "ann" || password != "sesame" {
			w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}

		if strings.Contains(r.URL.Path, "/manifests/") {
			o.manifests.Add(1)
		}

		if len(data) != len(layer) || r.Header.Get("Range") != "" {
			w.Header().Set("Docker-Content-Digest", digestOf(data))
			http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
			return
		}

		o.waiting.Add(1)
		defer o.waiting.Add(-1)

		for rest := data; len(rest) > 0 && r.Context().Err() == nil; rest = rest[min(len(rest), 1024):] {
			w.Write(rest[:min(len(rest), 1024)])
			http.NewResponseController(w).Flush()
			if len(rest) < len(data)/2 { // it trickles, so that the pull neither ends nor reconnects
				select {
				case <-o.open:
				case <-r.Context().Done():
				case <-time.After(500 * time.Millisecond):
				}
			}
		}
	}))
	t.Cleanup(func() { server.Listener.Close(); server.CloseClientConnections() })

	o.host = strings.TrimPrefix(server.URL, "http://")
	return o
}

func (m *machine) logIn(o *origin) (pullSecrets []string) {
	config := fmt.Appendf(nil, `{"auths":{%q:{"username":"ann","password":"sesame"}}}`, o.host)
	m.ok(m.Secrets.Put(m.ctx(), "default/login", cluster.Secret{Data: map[string][]byte{".dockerconfigjson": config}}))
	return []string{"login"}
}

func TestPullShowsProgressAndUsesSecrets(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		o := newOrigin(m.T)
		m.start()
		p := workload.Pod{Image: o.host + "/app:1", PullSecrets: m.logIn(o)}
		m.put("a", "", p)

		m.awaitPod("a", func(s workload.PodStatus) bool {
			if s.Ready {
				m.Fatal("it is ready during its pull")
			}
			return strings.HasPrefix(s.Message, "pulling "+p.Image) && strings.Contains(s.Message, "downloaded")
		})

		close(o.open)
		m.awaitPod("a", hasSucceeded)
		m.awaitLog("a", "from the image\n")
		p.Args = []string{"the pod"}
		m.run("b", "", p, "from the pod\n")

		p.PullSecrets = nil // the node has the image, but not for this pod
		m.put("stranger", "", p)
		m.awaitPod("stranger", says(image.ErrDenied.Error()))
	})
}

func TestDeletionCancelsPullsAndHooks(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		o := newOrigin(m.T)
		m.start()
		m.put("pulls", "", workload.Pod{Image: o.host + "/app:1", PullSecrets: m.logIn(o), Grace: time.Hour})
		m.put("starts", idle, workload.Pod{
			PostStart: &workload.Hook{Command: []string{"sleep", "3601"}},
			Grace:     time.Hour,
		})
		m.put("stops", idle, workload.Pod{
			PreStop: &workload.Hook{Command: []string{"sleep", "3602"}},
			Grace:   time.Second,
		})
		m.await("the pull", func() bool { return o.waiting.Load() > 0 })
		m.awaitProcess("sleep 3601")
		m.awaitPod("stops", isReady)
		m.await("three scripts", func() bool { return m.exec("starts", "pidof sleep | wc -w") == "2\n" })
		m.deleteAll()
		m.await("the end of the request", func() bool { return o.waiting.Load() == 0 })
	})
}

func TestImageOfARunningPodIsKept(t *testing.T) {
	scale.Gate(t)

	m, o := newMachine(t, "crun"), newOrigin(t)
	close(o.open)
	m.start()
	name := o.host + "/app:1"
	m.put("a", idle, workload.Pod{Image: name, PullSecrets: m.logIn(o)})
	m.awaitPod("a", isReady)
	m.stop(unix.SIGTERM)
	store := must(image.Open(image.Config{Dir: m.Runtime.Dir + "/images"}))
	leases := store.Leases()
	m.equal("the number of leases", len(leases), 1)
	check(store.Remove(t.Context(), name))
	check(store.Close())
	m.start()
	m.awaitExec("a")
	m.equal("a file of the image", m.exec("a", "grep -c . /etc/passwd"), "2\n")
}
