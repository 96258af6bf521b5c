package api_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/examples/sandbox/api"
	"github.com/clusterparts/clusterparts/examples/sandbox/internal/envd"
)

const (
	autoResume = `, "autoPause": true, "autoResume": {"enabled": true}`

	processCall = "POST /process.Process/"
	fileCall    = "POST /filesystem.Filesystem/"
)

// e2bFixture has two servers, which take the requests in turn, and a worker with the sandboxes.
type e2bFixture struct {
	*testing.T
	nodes      *cluster.LocalCluster
	service    *api.Service
	handlers   chan http.Handler
	alice, bob e2bClient
}

var e2bImages = map[string]fs.FS{
	"base": fstest.MapFS{
		"bin/bash":   {Mode: 0o755},
		"etc/passwd": {Mode: 0o644, Data: []byte("user:x:1000:1000::/home/user:/bin/bash\n")},
		"home/user":  {Mode: fs.ModeDir | 0o755},
	},
	"empty": fstest.MapFS{},
}

// countSeconds prints a digit each second.
func countSeconds(_ context.Context, p *runnertest.Process) error {
	for i := range 10 {
		fmt.Fprint(p.Stdout, i)
		time.Sleep(time.Second)
	}
	return nil
}

func withE2B(t *testing.T, test func(*e2bFixture)) {
	synctest.Test(t, func(t *testing.T) {
		programs := map[string]runnertest.Program{"flood": flood, "mixed": mixed, "count": countSeconds}
		containers := &runnertest.Containers{Programs: programs, Images: e2bImages}
		nodes := must(cluster.Local(t.Context(), cluster.LocalConfig{
			Nodes: 2, Workers: 1, InMemory: true,
			Node: cluster.Config{
				Run:       containers.Run,
				Resources: map[string]int64{"cpu": 1000, "memory": 1 << 30, "pids": 1000, "ephemeral-storage": 1 << 30},
				Addons:    []cluster.Addon{envd.Addon()},
			},
		}))
		defer nodes.Close()

		f := &e2bFixture{T: t, nodes: nodes, handlers: make(chan http.Handler, 2)}
		for _, name := range []string{"n1", "n2"} {
			must(name, nodes.Node(name).Cordon(t.Context(), name))
			f.startService(name)
		}
		for name := range e2bImages {
			must(name, f.service.SetPool(t.Context(), name, name, smallPool))
		}

		f.alice, f.bob = f.newClient("alice", 0), f.newClient("bob", 0)
		test(f)
	})
}

func (f *e2bFixture) startService(server string) {
	f.service = api.New(f.nodes.Node(server), func(context.Context, string) error { return nil })
	f.handlers <- f.service.Handler(api.Ports{Domain: "example.net"})
}

// e2bClient has the headers of a key or of a sandbox.
type e2bClient struct {
	*e2bFixture
	header http.Header
}

func (f *e2bFixture) stranger() e2bClient { return e2bClient{f, http.Header{}} }

func (f *e2bFixture) newClient(name string, rate int) e2bClient {
	key := must(f.service.CreateKey(f.Context(), name, api.Quota{Sandboxes: 3, Snapshots: 2, Rate: rate}))
	return f.stranger().with("X-API-Key", key)
}

// throughE2B returns a client with the same key.
func (c client) throughE2B() e2bClient {
	f := &e2bFixture{T: c.T, handlers: make(chan http.Handler, 1)}
	f.handlers <- c.handler
	return f.stranger().with("X-API-Key", c.token)
}

func (c e2bClient) with(name, value string) e2bClient {
	c.header = c.header.Clone()
	c.header.Set(name, value)
	return c
}

func (c e2bClient) send(request, body string) *httptest.ResponseRecorder {
	method, path, _ := strings.Cut(request, " ")
	r := httptest.NewRequestWithContext(c.Context(), method, path, strings.NewReader(body))
	r.Header = c.header.Clone()
	if r.Header.Get("Content-Type") == "" {
		r.Header.Set("Content-Type", "application/json")
	}

	handler := <-c.handlers
	c.handlers <- handler

	w := httptest.NewRecorder()
	handler.ServeHTTP(w, r)
	return w
}

func (c e2bClient) expect(request, body string, wantStatus int, wantPart string) string {
	c.Helper()
	w := c.send(request, body)
	if w.Code != wantStatus || !strings.Contains(w.Body.String(), wantPart) {
		c.Errorf("%s %.200s: got %d %.600s; want %d with %q", request, body, w.Code, w.Body, wantStatus, wantPart)
	}
	return w.Body.String()
}

// e2bBox is the client of one sandbox.
type e2bBox struct {
	e2bClient
	id, token    string
	trafficToken string
	path         string // in the control API
}

type e2bIdentity struct{ SandboxID, EnvdAccessToken, TrafficAccessToken string }

func (c e2bClient) create(options string) e2bBox {
	c.Helper()
	return c.enter(decode[e2bIdentity](c.expect("POST /v2/sandboxes", options, http.StatusCreated, "")))
}

func (f *e2bFixture) enter(box e2bIdentity) e2bBox {
	id, token := box.SandboxID, box.EnvdAccessToken
	client := f.stranger().with("E2b-Sandbox-Id", id).with("E2b-Sandbox-Port", "49983").with("X-Access-Token", token)
	return e2bBox{client, id, token, box.TrafficAccessToken, "/sandboxes/" + id}
}

func (c e2bClient) raw() e2bClient { return c.with("Content-Type", "application/octet-stream") }

func (c e2bClient) write(path, content string) {
	c.Helper()
	c.raw().expect("POST /files?path="+path, content, http.StatusOK, "")
}

// expectStream joins the messages of a stream, with a command's output as plain text, and looks for each part.
func (c e2bClient) expectStream(request, message string, wantParts ...string) {
	c.Helper()

	frame := string(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message)))) + message
	frames := c.with("Content-Type", "application/connect+json").send(request, frame).Body

	var got strings.Builder
	for frames.Len() >= 5 {
		text := string(frames.Next(int(binary.BigEndian.Uint32(frames.Next(5)[1:]))))

		type data struct{ Stdout, Stderr, Pty []byte }
		if output := decode[struct{ Event struct{ Data *data } }](text).Event.Data; output != nil {
			text = string(output.Stdout) + string(output.Stderr) + string(output.Pty)
		}
		got.WriteString(text)
	}

	for _, part := range wantParts {
		if !strings.Contains(got.String(), part) {
			c.Errorf("%s %s: got %.900s; want %q in it", request, message, &got, part)
		}
	}
}

func (c e2bClient) run(program string, wantParts ...string) {
	c.Helper()
	c.expectStream(processCall+"Start", `{"process": {"cmd": "`+program+`"}}`, wantParts...)
}

// meanwhile runs steps beside the test, and returns when they are under way.
func meanwhile(steps func()) (wait func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		steps()
	}()

	time.Sleep(time.Second)
	return func() { <-done }
}
