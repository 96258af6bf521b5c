package gateway_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// startApplication stands for a program behind the gateway.
func startApplication(name string) *httptest.Server {
	return httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, name, "serves", r.URL)
	}))
}

func printPage(url string) {
	response, err := http.Get(url)
	if err != nil {
		log.Fatal(err)
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if err != nil {
		log.Fatal(err)
	}

	fmt.Print(response.StatusCode, " ", string(text))
}

// One port, and two applications behind it.
func Example() {
	api, site := startApplication("api"), startApplication("site")
	defer api.Close()
	defer site.Close()

	routes, err := gateway.NewRoutes(gateway.Spec{
		Listeners: []gateway.Listener{{Addr: "127.0.0.1:0"}}, // ":80" in a real program
		Routes: []gateway.Route{{
			Name:     "api",
			Matches:  []gateway.Match{{Prefix: "/api"}},
			Rewrite:  &gateway.Rewrite{Prefix: "/"},
			Backends: []gateway.Backend{{Addrs: []string{api.Listener.Addr().String()}}},
		}, {
			Name:     "site",
			Backends: []gateway.Backend{{Addrs: []string{site.Listener.Addr().String()}}},
		}},
	})
	if err != nil {
		log.Fatal(err)
	}

	g, err := gateway.Open(gateway.Config{Routes: routes})
	if err != nil {
		log.Fatal(err)
	}
	defer g.Close()

	printPage("http://" + g.Addr().String() + "/api/orders?page=2")
	printPage("http://" + g.Addr().String() + "/about")
	// Output:
	// 200 api serves /orders?page=2
	// 200 site serves /about
}

// Requests go to the ready pods of a service, as a tracker finds them.
func ExampleGateway_Follow() {
	web := startApplication("web-0")
	defer web.Close()
	pod := netip.MustParseAddrPort(web.Listener.Addr().String())

	tracker, err := service.NewTracker(service.TrackerConfig{})
	if err != nil {
		log.Fatal(err)
	}

	labels := clusterparts.Labels{"app": "web"}
	tracker.SetService(clusterparts.Service{
		Namespace: "shop",
		Name:      "web",
		Selector:  labels,
		Ports:     []clusterparts.ServicePort{{Port: 80, TargetPort: pod.Port()}},
	})

	tracker.SetPod(clusterparts.Pod{
		Namespace: "shop",
		Name:      "web-0",
		Node:      "n1",
		Labels:    labels,
		Addrs:     []netip.Addr{pod.Addr()},
		Ready:     true,
	})

	tracker.Sync(0)

	routes, err := gateway.NewRoutes(gateway.Spec{
		Listeners: []gateway.Listener{{Addr: "127.0.0.1:0"}},
		Routes:    []gateway.Route{{Name: "web", Backends: []gateway.Backend{{Service: "shop/web", Port: 80}}}},
	})
	if err != nil {
		log.Fatal(err)
	}

	g, err := gateway.Open(gateway.Config{Routes: routes})
	if err != nil {
		log.Fatal(err)
	}
	defer g.Close()

	printPage("http://" + g.Addr().String() + "/")

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go g.Follow(ctx, tracker.Watch)
	for !g.Ready() { // what a readiness probe would ask
		time.Sleep(time.Millisecond)
	}
	printPage("http://" + g.Addr().String() + "/")
	// Output:
	// 503 Service Unavailable
	// 200 web-0 serves /
}

// An API with keys, a limit for each consumer, and metering. Without listeners the gateway is a handler for your own
// server.
func ExampleAuth() {
	orders := startApplication("orders")
	defer orders.Close()

	routes, err := gateway.NewRoutes(gateway.Spec{
		Consumers: []gateway.Consumer{
			{Name: "ann", APIKeys: []string{"key-of-ann"}, Scopes: []string{"orders"}, Quotas: []gateway.Quota{{Requests: 10_000, Monthly: true}}},
			{Name: "bob", APIKeys: []string{"key-of-bob"}},
		},
		Routes: []gateway.Route{{
			Name:       "orders",
			Auth:       &gateway.Auth{APIKeyHeader: "X-Api-Key", Scopes: []string{"orders"}},
			RateLimits: []gateway.RateLimit{{By: gateway.RequestKey{Consumer: true}, Requests: 2, Per: time.Hour}},
			Backends:   []gateway.Backend{{Addrs: []string{orders.Listener.Addr().String()}}},
		}},
	})
	if err != nil {
		log.Fatal(err)
	}

	g, err := gateway.Open(gateway.Config{Routes: routes})
	if err != nil {
		log.Fatal(err)
	}
	defer g.Close()

	for _, key := range []string{"a-guess", "key-of-bob", "key-of-ann", "key-of-ann", "key-of-ann"} {
		r, w := httptest.NewRequest("GET", "/orders", nil), httptest.NewRecorder()
		r.Header.Set("X-Api-Key", key)
		g.ServeHTTP(w, r)
		fmt.Print(key, ": ", w.Code, " ", w.Body)
	}
	for _, u := range g.TakeUsage() {
		fmt.Println(u.Consumer, "on", u.Route, "served", u.Served, "refused", u.Refused)
	}
	// Output:
	// a-guess: 401 Unauthorized
	// key-of-bob: 403 Forbidden
	// key-of-ann: 200 orders serves /orders
	// key-of-ann: 200 orders serves /orders
	// key-of-ann: 429 Too Many Requests
	// ann on orders served 2 refused 1
	// bob on orders served 0 refused 1
}

// Which route takes a request, and why the others do not.
func ExampleRoutes_Explain() {
	stable, canary := []gateway.Backend{{Service: "shop/api"}}, []gateway.Backend{{Service: "shop/api-canary"}}
	optedIn := []gateway.ValueMatch{{Name: "canary", Value: "yes"}}

	routes, err := gateway.NewRoutes(gateway.Spec{
		Listeners: []gateway.Listener{{Name: "web", Addr: ":80"}},
		Routes: []gateway.Route{
			{Name: "blog", Hosts: []string{"blog.example.com"}, Backends: []gateway.Backend{{Service: "shop/blog"}}},
			{Name: "api", Matches: []gateway.Match{{Prefix: "/api"}}, Backends: stable},
			{Name: "canary", Matches: []gateway.Match{{Prefix: "/api", Cookies: optedIn}}, Backends: canary},
		},
	})
	if err != nil {
		log.Fatal(err)
	}

	fmt.Println(routes.Explain(httptest.NewRequest("GET", "http://shop.example.com/api/orders", nil)))
	fmt.Println(routes.Explain(httptest.NewRequest("GET", "http://shop.example.com/apis", nil)))
	// Output:
	// route api takes it to shop/api (listener web)
	//   not canary: the cookie canary is not "yes"
	//   not blog: the host is not among its hosts
	// 404 Not Found: no route (listener web)
	//   not api: the path is not under /api
	//   not canary: the path is not under /api
	//   not blog: the host is not among its hosts
}
