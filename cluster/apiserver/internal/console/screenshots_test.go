//go:build screenshots

package console_test

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/browsertest"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// runBusyPod pretends to use CPU and memory for each request.
func runBusyPod(ctx context.Context, r cluster.Running) error {
	if strings.Contains(r.Image, "mail") {
		return errors.New("the relay refuses the login")
	}

	listener, err := r.Listen("")
	if err != nil {
		return err
	}

	var served atomic.Int64
	began := time.Now()
	r.MeasureWith(func() runner.Usage {
		return runner.Usage{
			CPU:    time.Since(began)/30 + time.Duration(served.Load())*60*time.Millisecond,
			Memory: (120 + served.Load()) << 20,
		}
	})

	server := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		fmt.Fprintf(r.Log, "level=INFO msg=served method=%s host=%s path=%s count=%d\n",
			q.Method, q.Host, q.URL.Path, served.Add(1))
	})}

	go server.Serve(listener)
	<-ctx.Done()
	return server.Shutdown(context.Background())
}

// TestScreenshots draws into the directory that CLUSTERPARTS_SCREENSHOTS names. Two of its pictures
// are cluster/orchestrator/docs/dashboard.png and cluster/orchestrator/docs/dashboard-pod.png.
//
//	CLUSTERPARTS_SCREENSHOTS=DIR go test -tags screenshots ./cluster/apiserver/internal/console
func TestScreenshots(t *testing.T) {
	b, ctx := browsertest.Start(t), t.Context()
	c := servertest.Start(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 5, Node: cluster.Config{
		Cluster:   "production",
		Run:       runBusyPod,
		Failover:  time.Minute,
		Resources: map[string]int64{"cpu": 4000, "memory": 8 << 30},
		Addons:    []cluster.Addon{ingress.Addon(ingress.Config{})},
	}}})

	n := c.Node("n1")
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	put := func(app, tag string, set workload.Set) {
		set.Pod = workload.Pod{
			Image:    "shop/" + app + ":" + tag,
			Labels:   clusterparts.Labels{"app": app},
			Ports:    []clusterparts.PodPort{{Name: "http", Port: 8080}},
			Requests: map[string]int64{"cpu": 250, "memory": 512 << 20},
		}

		check(n.Sets.Put(ctx, "shop/"+app, set))
		check(n.Services.Put(ctx, "shop/"+app, clusterparts.Service{
			Selector: set.Pod.Labels,
			Ports:    []clusterparts.ServicePort{{Port: 8080}},
		}))
	}

	put("web", "1.4", workload.Set{Replicas: 16})
	put("api", "2.0", workload.Set{Replicas: 12})
	put("db", "17", workload.Set{
		Kind:     workload.StatefulSet,
		Replicas: 3,
		Claims:   []workload.Claim{{Name: "data", Size: 20 << 30}},
	})

	put("mail", "0.9", workload.Set{Replicas: 1})
	for to, from := range map[string]string{"db": "api", "api": "web"} {
		c.Try("POST", "/api/v1/namespaces", `{metadata: {name: shop}}`)
		c.Do("POST", "/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies", `{metadata: {name: `+to+`}, spec: {podSelector: {matchLabels: {app: `+to+`}},
  ingress: [{ports: [{port: 8080}], from: [{podSelector: {matchLabels: {app: `+from+`}}}]}]}}`)
	}

	check(n.Routes.Put(ctx, "shop/web", workload.Route{Hosts: []string{"shop.example.com"}, Service: "web"}))
	check(n.Sets.Wait(ctx, "shop/web"))
	check(n.WaitServing(ctx, "Route", "shop/web"))

	gateway := &http.Client{
		Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return n.Config().PodNetwork.Network.DialContext(ctx,
				"tcp", netip.AddrPortFrom(n.Addr().Addr(), 80).String())
		}},
	}

	go func() {
		for began := time.Now(); retry.Sleep(ctx,
			time.Second/time.Duration(45+30*math.Sin(time.Since(began).Seconds()/7))); {
			if answer, err := gateway.Get(fmt.Sprint("http://shop.example.com/items/", rand.N(900))); err == nil {
				answer.Body.Close()
			}
		}
	}()

	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.TLS = &tls.ConnectionState{}
		c.Server.Handler().ServeHTTP(w, r)
	}))
	defer front.Close()
	defer c.Server.Close()

	shoot := func(name string, width, height int, scheme string) {
		b.EmulateScreen(width, height, scheme)
		time.Sleep(1500 * time.Millisecond)
		b.SaveScreenshot(filepath.Join(cmp.Or(os.Getenv("CLUSTERPARTS_SCREENSHOTS"), t.TempDir()), name+".png"))
	}

	token, err := c.Server.Token(ctx, apiserver.User{Name: "ann", Groups: []string{"system:masters"}}, time.Hour)
	check(nil, err)
	b.Call("Page.navigate", nil, "url", front.URL+"/ui/")
	b.Call("Emulation.setScrollbarsHidden", nil, "hidden", true)
	b.Await(`!$("#login").hidden && !!($("#token").value = "` + token + `")`)
	shoot("login", 390, 600, "light")
	b.Click("#login button")
	time.Sleep(50 * time.Second)
	check(nil, n.Cordon(ctx, "n4"))
	put("web", "1.5", workload.Set{Replicas: 16, MinReady: time.Hour})
	time.Sleep(15 * time.Second)
	shoot("console", 1440, 984, "light")
	shoot("dark", 1440, 2200, "dark")
	b.Click("#sets [href$=web]")
	time.Sleep(6 * time.Second)
	shoot("set", 1280, 900, "light")
	shoot("set-phone", 390, 1400, "dark")
	b.Click("#pods td.name a")
	time.Sleep(time.Minute)
	shoot("console-pod", 1440, 1010, "dark")
	shoot("pod-phone", 390, 1400, "light")
	b.Click("#facts a")
	b.Click("[data-action=drain]")
	shoot("node", 900, 900, "light")
	b.ExpectQuietConsole()
}
