package kube_test

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

const (
	gatewayManifest = `{
		"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "metadata": {"name": "edge"},
		"spec": {"gatewayClassName": "public", "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}]}}`
	routeManifest = `{
		"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": "shop"},
		"spec": {"parentRefs": [{"name": "edge"}], "rules": [
			{"name": "moved", "matches": [{"path": {"value": "/old"}}],
			 "filters": [{"type": "RequestRedirect", "requestRedirect": {"hostname": "shop.example.com"}}]},
			{"name": "web", "backendRefs": [{"name": "web", "port": 80}]}]}}`
)

func decode(manifests ...string) (objects []kube.Object) {
	for _, manifest := range manifests {
		o, err := kube.Decode([]byte(manifest))
		if err != nil {
			log.Fatal(err)
		}
		objects = append(objects, o)
	}
	return objects
}

// A controller serves a Gateway, here on a free port of loopback, and tells what is missing.
func ExampleController() {
	gw, err := gateway.Open(gateway.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer gw.Close()

	controller, err := kube.NewController(kube.Config{Gateway: gw, Options: kube.Options{
		ClassName: "public",
		Addresses: func(_, _ string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
		},
		ListenPort: func(uint16) uint16 { return 0 },
	}})

	if err != nil {
		log.Fatal(err)
	}
	defer controller.Close()

	for _, o := range decode(gatewayManifest, routeManifest) {
		if err := controller.SetObject(o); err != nil {
			log.Fatal(err)
		}
	}

	if err := controller.Sync(0); err != nil {
		log.Fatal(err)
	}

	status, _ := controller.Status(kube.Key("HTTPRoute", "default", "shop"))
	fmt.Println(status.Parents[0].Conditions.Find("ResolvedRefs").Message)

	request, _ := http.NewRequest("GET", "http://"+gw.Addr().String()+"/old/cart", nil)
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		log.Fatal(err)
	}
	defer response.Body.Close()
	io.Copy(io.Discard, response.Body)
	fmt.Println(response.Status, response.Header.Get("Location"))
	// Output:
	// Service default/web does not exist
	// 302 Found http://shop.example.com/old/cart
}

// Translate needs no gateway, so it can check manifests before they are rolled out. A hook adds what they cannot say.
func ExampleTranslate() {
	translation, err := kube.Translate(kube.Snapshot{
		Objects: decode(gatewayManifest, routeManifest),
		Services: []clusterparts.Service{
			{Namespace: "default", Name: "web", Ports: []clusterparts.ServicePort{{Port: 80}}},
		},
	}, kube.Options{
		ClassName: "public",
		ExtendRoute: func(_ kube.Object, rule string, route *gateway.Route) error {
			if rule == "web" {
				route.MaxRequestBody = 1 << 20
			}
			return nil
		},
	})

	if err != nil {
		log.Fatal(err)
	}

	for _, route := range translation.Spec.Routes {
		fmt.Println(route.Name, route.Listeners, route.MaxRequestBody)
	}

	fmt.Println("attached:", translation.Statuses["Gateway/default/edge"].Listeners[0].AttachedRoutes)
	// Output:
	// HTTPRoute/default/shop/moved [Gateway/default/edge/http] 0
	// HTTPRoute/default/shop/web [Gateway/default/edge/http] 1048576
	// attached: 1
}

func ExampleDecode() {
	_, err := kube.Decode([]byte(`{
		"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": "shop"},
		"spec": {"hostNames": ["shop.example.com"], "rules": [{"backendRefs": [{"name": "web"}]}]}}`))
	fmt.Println(err)
	// Output:
	// HTTPRoute default/shop: spec.hostNames: unknown field, perhaps hostnames
	// HTTPRoute default/shop: spec.rules[0].backendRefs[0].port: is required
}
