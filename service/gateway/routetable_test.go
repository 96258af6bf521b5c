package gateway_test

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"net/url"
	"runtime"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// tenantsSpec has a service and ten routes for each host.
func tenantsSpec(hosts int) (spec gateway.Spec) {
	for h := range hosts {
		for r := range 10 {
			spec.Routes = append(spec.Routes, gateway.Route{
				Name:     fmt.Sprintf("tenant-%d/route-%d", h, r),
				Hosts:    []string{fmt.Sprintf("tenant-%d.example.com", h)},
				Matches:  under(fmt.Sprintf("/api/v1/resource-%d", r)),
				Backends: []gateway.Backend{{Service: fmt.Sprintf("tenant-%d/web", h), Port: 80}},
			})
		}
	}

	return spec
}

func TestMatchDoesNotAllocate(t *testing.T) {
	spec := tenantsSpec(10)
	spec.Routes = append(spec.Routes, gateway.Route{
		Name:  "conditions",
		Hosts: []string{"*.example.com"},
		Matches: []gateway.Match{{
			Method: "GET", Headers: valueIs("V", "1"), Query: valueIs("q", "1"), Cookies: valueIs("c", "1"),
		}},
	})

	routes := must(gateway.NewRoutes(spec))
	for path, want := range map[string]string{
		"/api/v1/resource-7/42": "tenant-3/route-7",
		"/other?a=b&q=1":        "conditions",
		"/other":                "",
	} {
		r, got := newIncoming("GET", "http://tenant-3.example.com:8080"+path, "V: 1", "Cookie: a=b; c=1"), ""
		expect(t, "allocations for "+path, testing.AllocsPerRun(100, func() { got, _ = routes.Match("", r) }), 0)
		expect(t, "route", got, want)
	}
}

func TestReloadAllocatesNoObjectForEachRouteHostOrBackend(t *testing.T) {
	spec := tenantsSpec(1000)
	g := must(gateway.Open(gateway.Config{Routes: must(gateway.NewRoutes(spec))}))
	defer g.Close()

	var routes [2]*gateway.Routes
	compiling := testing.AllocsPerRun(1, func() {
		spec.Routes[5000].Name += "+"
		routes[0], routes[1] = routes[1], must(gateway.NewRoutes(spec))
	})

	setting := testing.AllocsPerRun(2, func() {
		routes[0], routes[1] = routes[1], routes[0]
		g.SetRoutes(routes[0])
	})

	if compiling > 300 || setting > 30 {
		t.Errorf("%v allocations to compile 10,000 routes of 1,000 hosts and backends, and %v to set them",
			compiling, setting)
	}
}

// What a reload allocates brings the next collection nearer, and that stalls a single core for longer than anything
// else.
func TestReloadAllocatesLittleForEachRoute(t *testing.T) {
	spec := tenantsSpec(1000)
	g := must(gateway.Open(gateway.Config{Routes: must(gateway.NewRoutes(spec))}))
	defer g.Close()

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	expect(t, "error", g.SetRoutes(must(gateway.NewRoutes(spec))), nil)
	runtime.ReadMemStats(&after)
	if perRoute := (after.TotalAlloc - before.TotalAlloc) / uint64(len(spec.Routes)); perRoute > 180 {
		t.Errorf("a reload allocates %d bytes for each route", perRoute)
	}
}

// BenchmarkMatch asks for all routes of 10,000 hosts in random order, so that the tables are not in the nearest caches.
func BenchmarkMatch(b *testing.B) {
	spec := tenantsSpec(10_000)
	routes := must(gateway.NewRoutes(spec))

	var targets [][2]string
	for _, i := range rand.Perm(len(spec.Routes)) {
		host, path := spec.Routes[i].Hosts[0], spec.Routes[i].Matches[0].Prefix
		target := host + path + "/42"
		targets = append(targets, [2]string{target[:len(host)], target[len(host):]})
	}

	r := &http.Request{Method: "GET", URL: &url.URL{}}
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		r.Host, r.URL.Path = targets[i%len(targets)][0], targets[i%len(targets)][1]
		if _, ok := routes.Match("", r); !ok {
			b.Fatal("no route for ", r.Host, r.URL)
		}
	}
}

// BenchmarkReload compiles and sets 100,000 routes to 10,000 services, each with three endpoints.
func BenchmarkReload(b *testing.B) {
	spec := tenantsSpec(10_000)
	g := must(gateway.Open(gateway.Config{Routes: must(gateway.NewRoutes(spec))}))
	defer g.Close()

	for h := range 10_000 {
		slice := &clusterparts.EndpointSlice{Ports: []clusterparts.EndpointPort{{Port: 8080}}}
		for i := range 3 {
			slice.Endpoints = append(slice.Endpoints, clusterparts.Endpoint{
				Addr:  netip.AddrFrom4([4]byte{10, byte(i), byte(h >> 8), byte(h)}),
				Ready: true,
			})
		}

		expect(b, "error", g.SetService(clusterparts.Service{
			Namespace: fmt.Sprint("tenant-", h),
			Name:      "web",
			Ports:     []clusterparts.ServicePort{{Port: 80}},
			Slices:    []*clusterparts.EndpointSlice{slice},
		}), nil)
	}

	b.ReportAllocs()
	for b.Loop() {
		expect(b, "error", g.SetRoutes(must(gateway.NewRoutes(spec))), nil)
	}

	expect(b, "endpoints", len(g.Endpoints()), 30_000)
}
