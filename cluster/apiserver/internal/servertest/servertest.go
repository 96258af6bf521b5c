// Package servertest gives this module's tests a cluster in memory with API servers, and a client that speaks plain
// HTTP.
package servertest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

// Config changes the defaults: one node, whose pods only wait.
type Config struct {
	Cluster cluster.LocalConfig
	Server  func(*apiserver.Config)
}

// Cluster is also the client of an administrator for its first server.
type Cluster struct {
	*Client
	*cluster.LocalCluster
	Clients []*Client // one for each server
}

// Client fails its test at anything unexpected.
type Client struct {
	T      testing.TB
	Server *apiserver.Server
	HTTP   *http.Client // for URL
	URL    string
	Header http.Header
}

// Run calls test in a synctest bubble.
func Run(t *testing.T, cfg Config, test func(*testing.T, *Cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Second) }) // net/http lingers on a connection whose body it has not read
		c := Start(t, cfg)
		synctest.Wait() // the leader records events only of what happens after its loops have begun
		test(t, c)
	})
}

// Start returns a cluster that ends with the test.
func Start(t testing.TB, cfg Config) *Cluster {
	t.Helper()
	local := cfg.Cluster
	local.Nodes, local.InMemory = cmp.Or(local.Nodes, 1), true
	if local.Node.Run == nil {
		local.Node.Run = func(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil }
		local.Node.Probe = func(context.Context, cluster.Running) error { return nil }
	}

	nodes, err := cluster.Local(t.Context(), local)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { nodes.Close() })

	c := &Cluster{LocalCluster: nodes}
	for _, node := range nodes.Nodes()[:local.Nodes] {
		c.Clients = append(c.Clients, Serve(t, node, cfg.Server))
	}

	c.Client = c.Clients[0]
	return c
}

// Serve opens a server on a node. configure may be nil.
func Serve(t testing.TB, node *cluster.Node, configure func(*apiserver.Config)) *Client {
	t.Helper()
	cfg := apiserver.Config{
		Node:   node,
		Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Authenticate: func(r *http.Request) (*apiserver.User, error) {
			if names := r.Header.Values(userHeader); len(names) > 0 {
				return &apiserver.User{Name: names[0], Groups: names[1:]}, nil
			}
			return nil, nil
		},
	}

	if configure != nil {
		configure(&cfg)
	}

	server, err := apiserver.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	network := memnet.New(memnet.Config{Backlog: 1024})
	listener, err := network.Host("api").Listen(ctx, "tcp", ":80")
	if err != nil {
		t.Fatal(err)
	}
	if err := server.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}

	front := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.TLS = &tls.ConnectionState{}
		server.Handler().ServeHTTP(w, r)
	})}

	go func() { _ = front.Serve(listener) }()
	transport := &http.Transport{DialContext: network.Host("client").DialContext, ExpectContinueTimeout: time.Second}
	t.Cleanup(func() { transport.CloseIdleConnections(); front.Close(); network.Close() })

	c := &Client{
		T:      t,
		Server: server,
		HTTP:   &http.Client{Transport: transport},
		URL:    "http://" + network.Host("api").Addr().String(),
		Header: http.Header{},
	}

	return c.As("admin", "system:masters")
}

const userHeader = "Test-User"

// As returns the client of a user with groups, or without arguments that of nobody.
func (c *Client) As(nameAndGroups ...string) *Client { return c.With(userHeader, nameAndGroups...) }

// With returns a client that sends a header.
func (c *Client) With(header string, values ...string) *Client {
	other := *c
	other.Header = c.Header.Clone()
	other.Header[header] = values
	return &other
}

// Answer is that of a request. Its Object is empty unless the Body is one.
type Answer struct {
	*kube.Object
	Code   int
	Header http.Header
	Body   string
}

// At prints the field at a path such as "items.0.metadata.name", or "<nil>". "#" is the length of a list.
func (a Answer) At(path string) string {
	var value any = a.Object.Object
	for member := range strings.SplitSeq(path, ".") {
		list, _ := value.([]any)
		members, _ := value.(map[string]any)
		if i, err := strconv.Atoi(member); err == nil && i < len(list) {
			value = list[i]
		} else {
			value = members[member]
			if member == "#" {
				value = len(list)
			}
		}
	}

	return fmt.Sprint(value)
}

var patchTypes = map[string]types.PatchType{
	"MERGE":     types.MergePatchType,
	"STRATEGIC": types.StrategicMergePatchType,
	"JSONPATCH": types.JSONPatchType,
	"APPLY":     types.ApplyPatchType,
}

// Send takes a body in YAML, and also the methods MERGE, STRATEGIC, JSONPATCH and APPLY. With a Content-Type the body
// goes as it is.
func (c *Client) Send(method, path, body string) *http.Response {
	c.T.Helper()
	data := []byte(body)
	header := c.Header.Clone()

	var err error
	if body != "" && header.Get("Content-Type") == "" {
		data, err = yaml.YAMLToJSON(data)
	}

	if media, isPatch := patchTypes[method]; isPatch {
		method = http.MethodPatch
		header["Content-Type"] = []string{string(media)}
	}

	r, invalid := http.NewRequestWithContext(c.T.Context(), method, c.URL+path, bytes.NewReader(data))
	if err = cmp.Or(err, invalid); err != nil {
		c.T.Fatal(err)
	}

	r.Header = header
	response, err := c.HTTP.Do(r)
	if err != nil {
		c.T.Fatal(err)
	}

	return response
}

// Try is Send, and reads the answer.
func (c *Client) Try(method, path, body string) Answer {
	c.T.Helper()
	response := c.Send(method, path, body)
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	if err != nil {
		c.T.Fatal(err)
	}
	o, _ := kube.Decode(data)
	return Answer{o, response.StatusCode, response.Header, string(data)}
}

// Do expects success.
func (c *Client) Do(method, path, body string) Answer {
	c.T.Helper()
	a := c.Try(method, path, body)
	if a.Code >= 300 {
		c.T.Fatalf("%s %s: %s", method, path, a.Body)
	}
	return a
}

// Get expects success.
func (c *Client) Get(path string) Answer { c.T.Helper(); return c.Do("GET", path, "") }

// Refused expects a code, and a message with a text.
func (c *Client) Refused(code int, text, method, path, body string) {
	c.T.Helper()
	if a := c.Try(method, path, body); a.Code != code || !strings.Contains(a.At("message"), text) {
		c.T.Errorf("%s %s: %d %s; want %d with %q", method, path, a.Code, a.Body, code, text)
	}
}

// Await waits up to two minutes for a field to have a value. That of an object which is gone is "code", with "404".
func (c *Client) Await(path, field, want string) Answer {
	c.T.Helper()
	for began := time.Now(); ; time.Sleep(10*time.Millisecond + time.Since(began)/4) {
		if a := c.Try("GET", path, ""); a.At(field) == want {
			return a
		} else if time.Since(began) > 2*time.Minute {
			c.T.Fatalf("%s: %s is %s, and not %s: %s", path, field, a.At(field), want, a.Body)
		}
	}
}

// Watch returns the events of a path with a query, as they are within a second.
func (c *Client) Watch(path string) (events []Answer) {
	c.T.Helper()
	for line := range strings.Lines(c.Get(path + "&watch=1&timeoutSeconds=1").Body) {
		o, err := kube.Decode([]byte(line))
		if err != nil {
			c.T.Fatal(err)
		}
		events = append(events, Answer{Object: o, Body: line})
	}
	return events
}

// RoundTrip makes the client a transport for client-go.
func (c *Client) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	maps.Copy(r.Header, c.Header)
	return c.HTTP.Transport.RoundTrip(r)
}
