package ingress_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/netip"
	"os"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// A route sends the requests for a host name to the pods of a service.
func Example() {
	serve := func(ctx context.Context, r cluster.Running) error {
		listener, err := r.Listen("http")
		if err != nil {
			return err
		}

		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintln(w, "welcome to", r.Host)
		})}
		context.AfterFunc(ctx, func() { server.Close() })
		return server.Serve(listener)
	}

	// The zero Config serves the ports 80 and 443. This example takes a free port, and asks the gateway for it.
	address := make(chan netip.AddrPort, 1)
	addon := ingress.Addon(ingress.Config{
		HTTP:   "127.0.0.1:0",
		HTTPS:  ingress.Off,
		Opened: func(_ *cluster.Node, g *gateway.Gateway) { address <- g.Addr() },
	})

	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	node, err := cluster.Open(cluster.Config{Name: "n1", Dir: dir, Run: serve, Addons: []cluster.Addon{addon}})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	ctx := context.Background()
	app := clusterparts.Labels{"app": "web"}
	pod := workload.Pod{Labels: app, Ports: []clusterparts.PodPort{{Name: "http", Port: 8080}}}
	if _, err := node.Sets.Put(ctx, "default/web", workload.Set{Replicas: 2, Pod: pod}); err != nil {
		log.Fatal(err)
	}
	if _, err := node.Sets.Wait(ctx, "default/web"); err != nil {
		log.Fatal(err)
	}

	service := clusterparts.Service{Selector: app, Ports: []clusterparts.ServicePort{{Port: 8080}}}
	if _, err := node.Services.Put(ctx, "default/web", service); err != nil {
		log.Fatal(err)
	}

	route := workload.Route{Hosts: []string{"shop.example.com"}, Service: "web"}
	if _, err := node.Routes.Put(ctx, "default/shop", route); err != nil {
		log.Fatal(err)
	}
	if _, err := node.WaitServing(ctx, "Route", "default/shop"); err != nil {
		log.Fatal(err)
	}

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+(<-address).String(), nil)
	if err != nil {
		log.Fatal(err)
	}
	request.Host = "shop.example.com"

	response, err := http.DefaultClient.Do(request)
	if err != nil {
		log.Fatal(err)
	}
	defer response.Body.Close()

	io.Copy(os.Stdout, response.Body)
	// Output: welcome to shop.example.com
}

// The cluster orders the certificate of each route that has ACME set, and renews it. The hosts' names must lead to the
// gateways, on port 80.
func ExampleACME() {
	addon := ingress.Addon(ingress.Config{
		ACME: &ingress.ACME{Directory: ingress.LetsEncrypt, Email: "ops@example.com"},
	})

	node, err := cluster.Open(cluster.Config{Name: "n1", Dir: "/var/lib/shop", Addons: []cluster.Addon{addon}})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	route := workload.Route{Hosts: []string{"shop.example.com"}, Service: "web", ACME: true}
	if _, err := node.Routes.Put(context.Background(), "default/shop", route); err != nil {
		log.Fatal(err)
	}

	<-node.Done()
}
