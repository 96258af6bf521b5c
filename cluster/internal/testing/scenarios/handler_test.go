package scenarios

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// servedState is state.json as a client reads it.
type servedState struct {
	Time                  time.Time
	Node, Leader, Waiting string
	Ready, CaughtUp       bool

	Nodes servedList[struct {
		Name, State, Store, Gossip string
		Cordoned, Draining, Braked bool
		Pods                       servedList[struct{ Key, State string }]
		Resources                  servedList[struct {
			Name               string
			Requested, Offered float64
		}]
	}]
	Sets servedList[struct {
		Name, Kind, State            string
		Replicas, Updated, Available int
	}]
	Pods servedList[struct {
		Key, Set, State, Node, Message string
		Restarts                       int
	}]
	Services servedList[struct {
		Key          string
		Addrs, Ports []string
		Endpoints    map[string]any
	}]
	Reach struct {
		Policies, Omitted     int
		Enforced, Unavailable string
		Groups                []struct{ Names []string }
		Cells                 [][]struct {
			Allows string
			Ports  []string
		}
	}
	Events servedList[cluster.Event]
	Store  *struct {
		Leader         string
		Revision, Size int
		Peers          servedList[struct{ Name, Role string }]
	}
}

type servedList[T any] struct {
	Total, Omitted int
	States         map[string]int
	Unavailable    string
	Items          []T
}

func askHandler(h http.Handler, method, target string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(method, target, nil))
	return w
}

// readState lets the shared state expire first, in virtual time.
func readState(t *testing.T, n *cluster.Node, filter string) (state servedState) {
	t.Helper()
	time.Sleep(500 * time.Millisecond)
	w := askHandler(n.Handler(), "GET", "/state.json?filter="+url.QueryEscape(filter))
	if err := json.Unmarshal(w.Body.Bytes(), &state); err != nil || w.Code != http.StatusOK {
		t.Fatalf("status %d, %v: %s", w.Code, err, w.Body)
	}
	return state
}

func expectServed(t *testing.T, what string, got any, want string) {
	t.Helper()
	if fmt.Sprint(got) != want {
		t.Errorf("%s:\n got %v\nwant %s", what, got, want)
	}
}

func expectHealth(t *testing.T, n *cluster.Node, path string, code int, text string) {
	t.Helper()
	if w := askHandler(n.Handler(), "GET", path); w.Code != code || !strings.Contains(w.Body.String(), text) {
		t.Errorf("%s of %s: %d %q, want %d with %q", path, n.Name(), w.Code, w.Body, code, text)
	}
}

const shopSecret = "hunter2"

// runShopPod serves, unless the pod's image says otherwise.
func runShopPod(ctx context.Context, r cluster.Running) error {
	fmt.Fprintln(r.Log, shopSecret)
	switch verb, rest, _ := strings.Cut(r.Image, " "); verb {
	case "fail":
		return errors.New(rest)
	case "finish":
		return nil
	case "hang": // it never listens
		<-ctx.Done()
		return nil
	}

	return servePodName(ctx, r)
}

func shopSet(app string, replicas int, port uint16) workload.Set {
	return workload.Set{Replicas: replicas, Pod: workload.Pod{
		Labels:      clusterparts.Labels{"app": app},
		Ports:       []clusterparts.PodPort{{Name: "main", Port: port}},
		Requests:    map[string]int64{"cpu": 250, "memory": 512 << 20},
		Command:     []string{app, shopSecret},
		Env:         map[string]string{"KEY": shopSecret},
		Data:        json.RawMessage(`"` + shopSecret + `"`),
		Annotations: map[string]string{"key": shopSecret},
	}}
}

func shopService(app string, port uint16) clusterparts.Service {
	return clusterparts.Service{
		Selector: clusterparts.Labels{"app": app},
		Ports:    []clusterparts.ServicePort{{Port: port}},
	}
}

// shopPolicy lets only the given apps reach an app, or anybody if there are none.
func shopPolicy(t *testing.T, app string, port uint16, from ...string) netpolicy.NetworkPolicy {
	rule := netpolicy.Rule{Ports: []netpolicy.Port{{Port: port}}}
	for _, client := range from {
		rule.Peers = append(rule.Peers, netpolicy.Peer{Pods: must(clusterparts.ParseSelector("app=" + client))(t)})
	}
	return netpolicy.NetworkPolicy{
		PodSelector: must(clusterparts.ParseSelector("app=" + app))(t),
		Ingress:     []netpolicy.Rule{rule},
	}
}

func shopConfig() cluster.LocalConfig {
	return cluster.LocalConfig{
		InMemory: true,
		Node:     cluster.Config{Run: runShopPod, Resources: scheduler.Resources{"cpu": 4000, "memory": 8 << 30}},
	}
}

// openShop starts three web servers that may reach a database, and a pod that fits nowhere.
func openShop(ctx context.Context, t *testing.T, n *cluster.Node) {
	t.Helper()
	db := shopSet("db", 1, 5432)
	db.Kind = workload.StatefulSet
	must(n.Sets.Put(ctx, "shop/db", db))(t)
	must(n.Sets.Put(ctx, "shop/web", shopSet("web", 3, 8080)))(t)
	must(n.Services.Put(ctx, "shop/web", shopService("web", 8080)))(t)
	must(n.Policies.Put(ctx, "shop/db", shopPolicy(t, "db", 5432, "web")))(t)
	must(n.Pods.Put(ctx, "ml/train", workload.Pod{Requests: map[string]int64{"cpu": 64000}}))(t)
	must(n.Sets.Wait(ctx, "shop/db"))(t)
	must(n.Sets.Wait(ctx, "shop/web"))(t)
}

func TestHandlerServesState(t *testing.T) {
	scale.Gate(t)

	simulate(t, shopConfig(), func(s *simulation) {
		t, n := s.t, s.Node("n2")
		openShop(s.ctx, t, n)
		must(n.Pods.Put(s.ctx, "ops/crash", workload.Pod{Image: "fail disk on fire", Ports: httpPort}))(t)
		must(n.Services.Put(s.ctx, "shop/nobody", shopService("nobody", 80)))(t)
		check(t, n.Cordon(s.ctx, "n3"))
		time.Sleep(2 * time.Second)

		state := readState(t, n, "")
		if state.Node != "n2" || !state.Ready || !state.CaughtUp || state.Leader != n.Leader() || state.Leader == "" {
			t.Errorf("the header is wrong: %+v", state)
		}

		var tiles, cpu float64
		for i, node := range state.Nodes.Items {
			role := map[bool]string{true: "leader", false: "voter"}[node.Name == n.Store.Stats().Leader]
			expectServed(t, "node", []any{
				node.Name, node.State, node.Gossip, node.Store, node.Cordoned, node.Resources.Items[0].Offered,
			},
				fmt.Sprintf("[n%d Up alive %s %v 4000]", i+1, role, i == 2))
			tiles, cpu = tiles+float64(len(node.Pods.Items)), cpu+node.Resources.Items[0].Requested
		}

		expectServed(t, "nodes, tiles and requested cpu", []any{state.Nodes.States, tiles, cpu}, "[map[Up:3] 5 1000]")
		expectServed(t, "sets", state.Sets.Items,
			"[{shop/db StatefulSet Complete 1 1 1} {shop/web Deployment Complete 3 3 3}]")
		expectServed(t, "pods", state.Pods.States, "map[NotReady:1 Pending:1 Ready:4]")

		p := state.Pods.Items[0]
		if p.Key != "ops/crash" || p.Restarts < 2 || !strings.Contains(p.Message, "disk on fire") {
			t.Errorf("the first pod is %+v", p)
		}

		if p := state.Pods.Items[1]; p.Key != "ml/train" || !strings.Contains(p.Message, "cpu") {
			t.Errorf("the second pod is %+v", p)
		}

		nobody, web := state.Services.Items[0], state.Services.Items[1]
		expectServed(t, "services", []any{
			nobody.Endpoints, web.Endpoints["ready"], web.Ports, web.Addrs, state.Services.States,
		},
			fmt.Sprintf("[map[ready:0 total:0] 3 [8080/TCP] %v map[Served:1 Unserved:1]]",
				must(n.Services.Get(s.ctx, "shop/web"))(t).Value.VIPs))

		expectServed(t, "groups", state.Reach.Groups, "[{[ops/crash]} {[shop/db]} {[shop/web]} {[other addresses]}]")
		expectServed(t, "cells", state.Reach.Cells,
			"[[{ []} {none []} {all []} {all []}] [{all []} { []} {all []} {all []}] "+
				"[{all []} {some [5432/TCP]} {all []} {all []}] [{all []} {none []} {all []} { []}]]")
		expectServed(t, "enforcement", []any{state.Reach.Policies, state.Reach.Enforced}, "[1 userspace]")

		events := state.Events.Items
		if !slices.IsSortedFunc(events, func(a, b cluster.Event) int { return b.Time.Compare(a.Time) }) ||
			!slices.ContainsFunc(events, func(e cluster.Event) bool {
				return e.Object == "node n3" && e.Reason == "Cordoned"
			}) {
			t.Errorf("events: %v", events)
		}

		if st := state.Store; st.Leader != n.Store.Stats().Leader || st.Revision == 0 || st.Size == 0 ||
			len(st.Peers.Items) != 3 {
			t.Errorf("store: %+v", st)
		}

		for filter, want := range map[string]int{
			"WEB":              3,
			"set=shop/web":     3,
			"set=shop/we":      0,
			"state=ready shop": 4,
			"state=NotReady":   1,
			"set=web":          3,
			"set=eb":           0,
			"ready":            4,
			"not ready":        1,
			"state=Not ready":  1,
			"Crashed":          1,
			"largest":          1,
			"fire":             1,
			"127.":             5,
			"node=":            1,
			"node=n":           0,
			"web /db":          0,
			shopSecret:         0,
		} {
			if pods := readState(t, n, filter).Pods; len(pods.Items) != want || pods.Total != 6 || pods.Omitted != 0 {
				t.Errorf("filter %q: want %d pods: %+v", filter, want, pods)
			}
		}

		for _, path := range []string{
			"/state.json", "/metrics", "/state.json?view=pod/shop/db-0", "/state.json?view=set/shop/web",
			"/state.json?view=node/n1",
		} {
			if body := askHandler(n.Handler(), "GET", path).Body.String(); strings.Contains(body, shopSecret) {
				t.Errorf("%s shows the secret: %s", path, body)
			}
		}

		metrics := askHandler(n.Handler(), "GET", "/metrics").Body.String()
		for _, line := range []string{
			`cluster_nodes{state="Up"} 3`, "cluster_pods 6", "cluster_store_voters 3",
			"# TYPE cluster_events_total counter",
		} {
			if !strings.Contains(metrics, "\n"+line+"\n") {
				t.Errorf("the metrics lack %q:\n%s", line, metrics)
			}
		}

		must(n.Policies.Delete(s.ctx, "shop/db"))(t)
		expectServed(t, "groups without a policy",
			readState(t, n, "").Reach.Groups, "[{[ops/crash shop/db shop/web]} {[other addresses]}]")
	})
}

func TestHandlerRoutes(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		h, mux := s.Node("n1").Handler(), http.NewServeMux()
		mux.Handle("/", h)
		mux.Handle("/a/b/", http.StripPrefix("/a/b", h))
		mux.Handle("/slash/", http.StripPrefix("/slash/", h))
		mux.Handle("/bare", http.StripPrefix("/bare", h))

		for _, prefix := range []string{"/", "/a/b/", "/slash/"} {
			for name, kind := range map[string]string{
				"":           "text/html",
				"page.js":    "text/javascript",
				"page.css":   "text/css",
				"icon.svg":   "image/svg+xml",
				"state.json": "application/json",
				"metrics":    "text/plain; version=0.0.4",
				"healthz":    "text/plain",
				"readyz":     "text/plain",
			} {
				for _, method := range []string{"GET", "HEAD"} {
					w := askHandler(mux, method, prefix+name)
					if w.Code != http.StatusOK || !strings.HasPrefix(w.Header().Get("Content-Type"), kind) ||
						(w.Body.Len() == 0) != (method == "HEAD") ||
						!strings.HasPrefix(w.Header().Get("Content-Security-Policy"),
							"default-src 'none'; script-src 'self';") {
						s.t.Errorf("%s %s%s: %d %v, %d bytes", method, prefix, name, w.Code, w.Header(), w.Body.Len())
					}
				}
			}
		}

		for request, code := range map[string]int{
			"POST /state.json":         405,
			"DELETE /":                 405,
			"GET /page/":               404,
			"GET /index.html":          404,
			"GET /bare?x=/":            307,
			"GET /state.json?view=x/y": 400,
			"GET /state.json?filter=" + strings.Repeat("x", 1025): 400,
			"GET /state.json?filter=" + strings.Repeat("x+", 9):   400,
		} {
			method, target, _ := strings.Cut(request, " ")
			w := askHandler(mux, method, target)
			if w.Code != code || code == 307 && w.Header().Get("Location") != "./bare/" {
				s.t.Errorf("%s: %d %v, want %d", request, w.Code, w.Header(), code)
			}
		}
	})
}

func TestHandlerFollowsNodeLife(t *testing.T) {
	scale.Gate(t)

	simulate(t, shopConfig(), func(s *simulation) {
		t, n := s.t, s.Node("n3")
		openShop(s.ctx, t, n)
		expectHealth(t, n, "/readyz", 200, "ok")

		s.Partition("n3")
		time.Sleep(2 * failover)
		expectHealth(t, n, "/healthz", 200, "ok")
		expectHealth(t, n, "/readyz", 503, "leader")
		began := time.Now()
		defer time.AfterFunc(time.Minute, s.Heal).Stop() // so that a request that waits for a majority comes back

		state := readState(t, n, "")
		if state.Ready || state.CaughtUp || state.Waiting == "" || state.Sets.Total != 2 || state.Pods.Total != 5 ||
			time.Since(began) != 500*time.Millisecond {
			t.Errorf("without a majority, after %v: %+v", time.Since(began), state)
		}

		expectServed(t, "the others see", readState(t, s.Node("n1"), "").Nodes.States, "map[Lost:1 Up:2]")

		check(t, n.Close())
		expectHealth(t, n, "/healthz", 503, "closed")
		expectHealth(t, n, "/readyz", 503, "closed")
		expectHealth(t, n, "/metrics", 200, "\ncluster_ready 0\n")
		if state := readState(t, n, ""); state.Ready || state.Pods.Total != 5 || state.Sets.Unavailable == "" {
			t.Errorf("after Close: %+v", state)
		}

		n = must(s.Start("n3"))(t)
		expectHealth(t, n, "/healthz", 200, "ok")
		expectHealth(t, n, "/readyz", 503, "")
		expectHealth(t, n, "/metrics", 200, "\ncluster_ready 0\n")
		if state := readState(t, n, ""); state.Ready || state.Nodes.Total == 0 || state.Pods.Unavailable == "" {
			t.Errorf("before it is ready: %+v", state)
		}

		s.Heal()
		check(t, n.WaitReady(s.ctx))
		expectHealth(t, n, "/readyz", 200, "ok")
	})
}

// A load balancer must hear of it while the pods still serve.
func TestReadyzFailsWhenStopBegins(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		t, n := s.t, s.Node("n3")
		slow := workload.Pod{
			Ports:        httpPort,
			StopDelay:    10 * time.Second,
			NodeSelector: clusterparts.Labels{clusterparts.LabelHostname: "n3"},
		}
		must(n.Pods.Put(s.ctx, "default/slow", slow))(t)
		s.within(failover, "the pod is ready", func() bool { return s.pod(n, "default/slow").Status.Ready })
		stopped := make(chan error)

		go func() { stopped <- s.Node("n1").Drain(s.ctx, "n3") }()
		time.Sleep(time.Second)
		expectHealth(t, n, "/readyz", 503, "draining")
		expectHealth(t, n, "/metrics", 200, "\ncluster_draining 1\n")
		expectHealth(t, s.Node("n1"), "/readyz", 200, "ok")
		check(t, <-stopped)
		check(t, n.Uncordon(s.ctx, "n3"))
		s.within(time.Minute, "the pod is back", func() bool { return s.pod(n, "default/slow").Status.Ready })
		expectHealth(t, n, "/readyz", 200, "ok")

		s.SetLatency("n3", 10*time.Millisecond) // so that Shutdown has achieved nothing when it first waits
		go func() { stopped <- n.Shutdown(s.ctx) }()
		synctest.Wait()
		expectHealth(t, n, "/readyz", 503, "shutting down")
		expectHealth(t, n, "/healthz", 200, "ok")
		check(t, <-stopped)
	})
}

func TestHandlerWithPartsLeftOut(t *testing.T) {
	scale.Gate(t)

	tunes := map[string]func(*cluster.Parts){
		"n4": func(p *cluster.Parts) { p.Store = nil },
		"n5": func(p *cluster.Parts) { p.Gossip = nil },
		"n6": func(p *cluster.Parts) { p.Policy, p.Endpoints = nil, nil },
		"n7": func(p *cluster.Parts) { p.WatchOnly = true },
	}

	cfg := shopConfig()
	cfg.Nodes, cfg.Configure = 7, func(c *cluster.Config) {
		c.Tune = tunes[c.Name]
		if c.Tune != nil {
			c.Run = nil
		}
	}

	simulate(t, cfg, func(s *simulation) {
		t := s.t
		openShop(s.ctx, t, s.Node("n1"))
		time.Sleep(failover)

		for name, want := range map[string]string{
			"n4": "6 nodes, n1 is /alive, 0 pods, endpoints [], 0 groups, enforced ",
			"n5": "6 nodes, n1 is Up/, 5 pods, endpoints [3], 3 groups, enforced userspace",
			"n6": "7 nodes, n1 is Up/alive, 5 pods, endpoints [<nil>], 0 groups, enforced no",
			"n7": "7 nodes, n1 is Up/alive, 5 pods, endpoints [3], 3 groups, enforced userspace",
		} {
			n := s.Node(name)
			state, endpoints := readState(t, n, ""), []any{}
			for _, service := range state.Services.Items {
				endpoints = append(endpoints, service.Endpoints["ready"])
			}

			first := state.Nodes.Items[0]
			expectServed(t, name, fmt.Sprintf("%d nodes, n1 is %s/%s, %d pods, endpoints %v, %d groups, enforced %s",
				state.Nodes.Total, first.State, first.Gossip, state.Pods.Total, endpoints, len(state.Reach.Groups),
				state.Reach.Enforced), want)
			expectHealth(t, n, "/readyz", 200, "ok")
			expectHealth(t, n, "/metrics", 200, "\ncluster_ready 1\n")
		}

		n := s.Node("n4")
		check(t, n.Members.Set(func(a *membership.Attributes) { a.Draining = true }))
		expectHealth(t, n, "/readyz", 503, "draining")

		for name := range tunes {
			check(t, s.Node(name).Close())
			if readState(t, s.Node(name), "").Ready {
				t.Errorf("%s is ready after Close", name)
			}
		}
	})
}

func TestHandlerAdmitsThatSharedAddressHasNoPolicy(t *testing.T) {
	cfg := cluster.LocalConfig{
		Nodes: 1,
		Node:  cluster.Config{PodNetwork: cluster.PodNetwork{Mode: cluster.SharedAddress}},
	}
	simulate(t, cfg, func(s *simulation) {
		reach := readState(s.t, s.Node("n1"), "").Reach
		expectServed(s.t, "reach", []string{reach.Enforced, reach.Unavailable}, "[no Every pod may reach every pod.]")
	})
}

func TestReachNamesGroups(t *testing.T) {
	cfg := shopConfig()
	cfg.Nodes = 1
	cfg.Node.PodNetwork.Pods = []netip.Prefix{
		netip.MustParsePrefix("127.64.0.0/12"),
		netip.MustParsePrefix("fd00::/112"),
	}
	simulate(t, cfg, func(s *simulation) {
		t, n := s.t, s.Node("n1")
		s.rollOut(n, "shop/db", workload.Set{Kind: workload.StatefulSet, Replicas: 3})
		must(n.Policies.Put(s.ctx, "shop/primary", netpolicy.NetworkPolicy{
			PodSelector: must(clusterparts.ParseSelector(workload.LabelPodIndex + "=0"))(t),
			Ingress: []netpolicy.Rule{{
				Peers: []netpolicy.Peer{{Block: &netpolicy.Block{CIDR: netip.MustParsePrefix("127.0.0.0/8")}}},
				Ports: []netpolicy.Port{{Protocol: clusterparts.UDP, Port: 50, EndPort: 60}},
			}},
		}))(t)

		reach, toPrimary := readState(t, n, "").Reach, []string{}
		for i, group := range reach.Groups {
			toPrimary = append(toPrimary, fmt.Sprint(group.Names, reach.Cells[i][0]))
		}

		expectServed(t, "to the primary", strings.Join(toPrimary, "\n"), "[shop/db-0] { []}\n"+
			"[shop/db (2 of 3)] {some [50-60/UDP (IPv4)]}\n[other IPv4 addresses other IPv6 addresses] {none []}\n"+
			"[127.0.0.0/8] {some [50-60/UDP (IPv4)]}")

		var many netpolicy.Rule
		for addr := netip.MustParseAddr("10.0.0.0"); len(many.Peers) <= 1000; addr = addr.Next() {
			many.Peers = append(many.Peers, netpolicy.Peer{Block: &netpolicy.Block{CIDR: netip.PrefixFrom(addr, 32)}})
		}

		must(n.Policies.Put(s.ctx, "shop/many", netpolicy.NetworkPolicy{
			PodSelector: &clusterparts.Selector{},
			Ingress:     []netpolicy.Rule{many},
		}))(t)
		if reach := readState(t, n, "").Reach; !strings.Contains(reach.Unavailable, "too many") || reach.Policies != 2 {
			t.Errorf("with 1,001 networks: %+v", reach)
		}
	})
}

func TestViewersShareState(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		t, n := s.t, s.Node("n1")
		first := readState(t, n, "").Time
		time.Sleep(400 * time.Millisecond)

		for i := range 32 {
			expectHealth(t, n, fmt.Sprint("/state.json?filter=", i), 200, first.Format(time.RFC3339Nano))
		}

		expectHealth(t, n, "/state.json?filter=more", 429, "filters")
		expectHealth(t, n, "/state.json?filter=7", 200, `"filter":"7"`)
		expectHealth(t, n, "/state.json", 200, first.Format(time.RFC3339Nano))
		if next := readState(t, n, "more").Time; !next.After(first) {
			t.Errorf("the state is still that of %v", next)
		}
	})
}

// putPlacedPods writes ready pods of 30 apps on n2, a node that is only a row and a lease. The last one has failed.
func putPlacedPods(ctx context.Context, t *testing.T, n *cluster.Node, count int) {
	node := cluster.NodeInfo{Name: "n2", Status: cluster.NodeStatus{State: cluster.Away, RunsPods: true}}
	must(n.Store.Put(ctx, workload.Prefix+"leases/n2", nil))(t)
	must(n.Store.Put(ctx, n.Nodes.Prefix()+"n2", must(json.Marshal(node))(t)))(t)

	addr := netip.MustParseAddr("127.65.0.0")
	for from := 0; from < count; from += 500 {
		rows := map[string][]byte{}
		for i := from; i < min(from+500, count); i++ {
			addr = addr.Next()
			p := workload.Pod{
				Namespace: "big",
				Name:      fmt.Sprintf("pod-%06d", i),
				Labels:    clusterparts.Labels{"app": fmt.Sprint("a", i%30)},
				Status: workload.PodStatus{
					Node:  "n2",
					Phase: workload.Running,
					Ready: true,
					Addrs: []netip.Addr{addr},
				},
			}

			if i == count-1 {
				p.Status = workload.PodStatus{
					Node:  "n2",
					Phase: workload.Failed,
					Exit:  &workload.Exit{Message: strings.Repeat("é", 5000)},
				}
			}

			rows[n.Pods.Prefix()+p.Key()] = must(json.Marshal(p))(t)
		}

		must(n.Store.Update(ctx, func(tx *raftstore.Tx) error {
			for _, key := range slices.Sorted(maps.Keys(rows)) {
				tx.Put(key, rows[key])
			}
			return nil
		}))(t)
	}
}

func largeClusterConfig() cluster.LocalConfig {
	return cluster.LocalConfig{Nodes: 1, InMemory: true, Configure: func(c *cluster.Config) {
		c.Run, c.Tune = nil, func(p *cluster.Parts) { p.Scheduler = nil }
	}}
}

// fillLargeCluster exceeds the limit of every list but the store's peers.
func fillLargeCluster(ctx context.Context, t *testing.T, n *cluster.Node, pods int) {
	putPlacedPods(ctx, t, n, pods)
	for i := range 130 {
		name, troubled := fmt.Sprintf("a%03d", i), i/129 // the last, which plain cutting would lose
		must(n.Nodes.Put(ctx, name, cluster.NodeInfo{Cordoned: troubled == 1}))(t)
		must(n.Sets.Put(ctx, "big/"+name, workload.Set{Replicas: troubled}))(t)
		must(n.Services.Put(ctx, "big/"+name, shopService(fmt.Sprint("a", i%30+troubled*30), 80)))(t)
		if i < 30 {
			must(n.Policies.Put(ctx, "big/"+name, shopPolicy(t, fmt.Sprint("a", i), uint16(1000+i))))(t)
		}
	}
}

func TestStateOfLargeClusterIsBounded(t *testing.T) {
	scale.Gate(t)

	simulate(t, largeClusterConfig(), func(s *simulation) {
		t, n, count := s.t, s.Node("n1"), min(max(scale.N(10_000), 1000), 100_000)
		fillLargeCluster(s.ctx, t, n, count)
		time.Sleep(time.Second)
		state := readState(t, n, "")
		if size := askHandler(n.Handler(), "GET", "/state.json").Body.Len(); size > 200<<10 {
			t.Errorf("the state has %d bytes", size)
		}

		omittedGroups := 7
		if count > 10_000 {
			omittedGroups = 0
			expectServed(t, "who reaches whom", state.Reach.Unavailable, "The cluster has too many pods for a table.")
		}

		host := state.Nodes.Items[len(state.Nodes.Items)-1]
		expectServed(t, "omitted pods, tiles, nodes, sets, services and groups",
			[]int{
				state.Pods.Omitted, host.Pods.Omitted, state.Nodes.Omitted, state.Sets.Omitted, state.Services.Omitted,
				state.Reach.Omitted,
			},
			fmt.Sprint([]int{count + 1 - 200, count - 20, 12, 30, 30, omittedGroups}))

		expectServed(t, "states", state.Pods.States, fmt.Sprintf("map[Failed:1 Pending:1 Ready:%d]", count-1))
		for what, kept := range map[string]bool{
			"the failed pod":                state.Pods.Items[0].State == "Failed" && len(state.Pods.Items[0].Message) < 500,
			"its tile":                      host.Pods.Items[19].State == "Failed",
			"the cordoned node":             strings.Contains(fmt.Sprint(state.Nodes.Items), "a129"),
			"the set that is not complete":  strings.Contains(fmt.Sprint(state.Sets.Items), "a129"),
			"the service without endpoints": strings.Contains(fmt.Sprint(state.Services.Items), "a129"),
			"a pod that the filter names":   len(readState(t, n, fmt.Sprintf("pod-%06d", count-2)).Pods.Items) == 1,
		} {
			if !kept {
				t.Errorf("%s is not shown", what)
			}
		}
	})
}
