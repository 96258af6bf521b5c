package integration_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterparts/clusterparts/prom"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestGatewayHasRequestsErrorsAndDurationsByRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		routes, err := gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{
			{Name: "shop/slow", Handler: http.NotFoundHandler(), Fault: &gateway.Fault{Delay: 250 * time.Millisecond}},
			{Name: "shop/broken", Matches: []gateway.Match{{Prefix: "/broken"}}},
		}})
		if err != nil {
			t.Fatal(err)
		}

		g, err := gateway.Open(gateway.Config{Routes: routes})
		if err != nil {
			t.Fatal(err)
		}
		defer g.Close()

		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(prom.Collector("gateway", g.Stats)) // before any route has statistics
		for _, path := range []string{"/", "/", "/broken"} {
			g.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", path, nil))
		}

		gathered, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}

		series := "\n" + strings.Join(listSeries(gathered), "")
		for _, want := range []string{
			"gateway_ready map[] GAUGE 1",
			"gateway_routes_requests_total map[route:shop/slow] COUNTER 2",
			"gateway_routes_client_errors_total map[route:shop/slow] COUNTER 2",
			"gateway_routes_server_errors_total map[route:shop/broken] COUNTER 1",
			"gateway_routes_duration_seconds_total map[route:shop/slow] COUNTER 0.5",
			"gateway_routes_duration_bucket_total map[le:0.1 route:shop/slow] COUNTER 0",
			"gateway_routes_duration_bucket_total map[le:0.25 route:shop/slow] COUNTER 2",
			"gateway_routes_duration_bucket_total map[le:+Inf route:shop/slow] COUNTER 2",
		} {
			if !strings.Contains(series, "\n"+want+" ") {
				t.Errorf("%q is not among%s", want, series)
			}
		}
	})
}
