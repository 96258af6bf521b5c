package ingress_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// lab is a cluster with a gateway on each node, and the service default/web.
type lab struct {
	*testing.T
	*cluster.LocalCluster
	ctx      context.Context
	n        *cluster.Node
	gateways sync.Map     // by node
	lateness atomic.Int64 // of the gateways' endpoints, in nanoseconds
}

func simulate(t *testing.T, cfg ingress.Config, test func(*lab)) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // the timers of raft and memberlist run out
		run(t, cluster.LocalConfig{InMemory: true}, cfg, test)
	})
}

func run(t *testing.T, local cluster.LocalConfig, cfg ingress.Config, test func(*lab)) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	l := &lab{T: t, ctx: ctx}
	cfg.Opened = func(n *cluster.Node, g *gateway.Gateway) { l.gateways.Store(n.Name(), g) }
	local.Node.Run, local.Node.Addons = servePod, append(local.Node.Addons, ingress.LateAddon(cfg, &l.lateness))
	var err error
	l.LocalCluster, err = cluster.Local(ctx, local)
	l.check(nil, err)
	defer func() { l.check(nil, l.Close()) }()

	l.n = l.Node("n1")
	l.check(l.n.Services.Put(ctx, "default/web", clusterparts.Service{
		Selector: clusterparts.Labels{"app": "web"},
		Ports:    []clusterparts.ServicePort{{Name: "http", Port: 8000, TargetName: "http"}},
	}))
	test(l)
}

func servePod(ctx context.Context, r cluster.Running) error {
	listener, err := r.Listen("")
	if err != nil {
		return err
	}

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(5 * time.Millisecond)
		fmt.Fprint(w, r.Labels["version"])
	})}

	go server.Serve(listener)
	<-ctx.Done()
	return server.Shutdown(context.Background())
}

func (l *lab) check(_ any, err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *lab) eventually(what string, holds func() bool) {
	l.Helper()
	for !holds() {
		time.Sleep(20 * time.Millisecond)
		if l.ctx.Err() != nil {
			l.Fatal("it is still not so that ", what)
		}
	}
}

func (l *lab) rollOut(version string) {
	l.Helper()
	l.check(l.n.Sets.Put(l.ctx, "default/web", workload.Set{Replicas: 3, Pod: workload.Pod{
		Labels:    clusterparts.Labels{"app": "web", "version": version},
		Ports:     []clusterparts.PodPort{{Name: "http", Port: 8080}},
		StopDelay: time.Millisecond,
	}}))
	l.check(l.n.Sets.Wait(l.ctx, "default/web"))
	l.check(nil, l.n.WaitRevision(l.ctx, l.n.Store.Revision()))
}

func (l *lab) apply(text string) {
	l.Helper()
	_, _, err := l.n.Apply(l.ctx, []byte(text))
	l.check(nil, err)
}

// awaitProblem waits until the status of a row's present version has a problem with the words.
func (l *lab) awaitProblem(key, words string) (status workload.RouteStatus) {
	l.Helper()
	for !strings.Contains(strings.Join(status.Problems, "\n"), words) {
		time.Sleep(20 * time.Millisecond)
		if l.ctx.Err() != nil {
			l.Fatalf("%s has %+v; want the problem %q", key, status, words)
		}

		if route, isRoute := strings.CutPrefix(key, "Route/"); isRoute {
			row, _ := l.n.Routes.Get(l.ctx, route)
			status = row.Value.Status
		} else if row, err := l.n.RouteObjects.Get(l.ctx, key); err == nil &&
			row.Value.Status.Generation == row.Value.Generation {
			status = row.Value.Status
		}
	}

	return status
}

func (l *lab) gateway(node string) *gateway.Gateway {
	g, _ := l.gateways.Load(node)
	return g.(*gateway.Gateway)
}

// get returns "200 body", the status alone if it is another, or the error.
func (l *lab) get(node, url string) string {
	network := l.Node(node).Config().PodNetwork.Network
	client := &http.Transport{
		DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			_, port, _ := net.SplitHostPort(address)
			return network.DialContext(ctx, "tcp", net.JoinHostPort(l.Node(node).Addr().Addr().String(), port))
		},
	}

	request, _ := http.NewRequestWithContext(l.ctx, http.MethodGet, url, nil)
	response, err := client.RoundTrip(request)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()

	if body, _ := io.ReadAll(response.Body); response.StatusCode == http.StatusOK {
		return "200 " + string(body)
	}

	return fmt.Sprint(response.StatusCode)
}

func (l *lab) expectEverywhere(url, want string) {
	l.Helper()
	for _, n := range l.Nodes() {
		if got := l.get(n.Name(), url); got != want {
			l.Errorf("%s at %s: %s; want %s", url, n.Name(), got, want)
		}
	}
}
