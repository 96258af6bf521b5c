package scenarios

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/requestcount"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/exposition"
)

func TestAPIServerCountsItsRequests(t *testing.T) {
	cfg := servertest.Config{Server: func(api *apiserver.Config) {
		api.Handlers = []apiserver.PathHandler{{ // as a program of an earlier release may have
			Path: "/metrics/", Group: "example.com", Resource: "reports", Handler: http.NotFoundHandler(),
			Describe: func(*http.Request) (verb, name string) { return "", "" },
		}}
	}}

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		const configMaps = "/api/v1/namespaces/default/configmaps"
		c.As().Refused(401, "", "GET", "/metrics", "")
		c.As("nobody").Refused(403, "/metrics", "GET", "/metrics", "")

		c.Do("POST", configMaps, "metadata: {name: a}")
		c.Try("POST", configMaps, "metadata: {name: a}")
		c.Get(configMaps)
		c.Watch(configMaps + "?limit=1")
		for i := range 20 {
			c.Try("GET", fmt.Sprint("/api/v1/invented", i), "")
			c.Try("GET", fmt.Sprint(configMaps, "/a/invented", i), "")
			c.Try(fmt.Sprint("INVENTED", i), fmt.Sprint("/invented", i), "")
			c.As().Try("GET", "/api/v1/secrets", "")
		}

		text := c.As("prometheus", "system:monitoring", "system:authenticated").Get("/metrics").Body
		labels := func(scope, verb string) string {
			return `{component="apiserver",dry_run="",group="",resource="configmaps",scope="` + scope +
				`",subresource="",verb="` + verb + `",version="v1"`
		}

		for _, want := range []string{
			"apiserver_request_total" + labels("resource", "POST") + `,code="201"} 1`,
			"apiserver_request_total" + labels("resource", "POST") + `,code="409"} 1`,
			"apiserver_request_total" + labels("namespace", "WATCH") + `,code="200"} 1`,
			"apiserver_request_duration_seconds_count" + labels("resource", "POST") + "} 2",
			"apiserver_request_sli_duration_seconds_bucket" + labels("namespace", "LIST") + `,le="5"} 1`,
			`apiserver_current_inflight_requests{request_kind="readOnly"} 1`,
			`apiserver_longrunning_requests{component="apiserver",verb="WATCH"} 0`,
			`kubernetes_build_info{`, "go_goroutines ", "process_start_time_seconds ",
		} {
			if !strings.Contains(text, "\n"+want) {
				t.Errorf("/metrics lacks %s", want)
			}
		}

		if strings.Contains(strings.ToLower(text), "invented") || strings.Contains(text, "secrets") {
			t.Errorf("made-up paths or strangers get labels:\n%s", text)
		}
	})
}

func TestRefusedRequestsLeaveRoomForOthers(t *testing.T) {
	counts := requestcount.Counts{IsServed: func(*kube.Request) bool { return true }}
	serve := func(resource string, code int) {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		q := &kube.Request{Verb: "list", Resource: resource, User: kube.User{Name: "ann"}}
		counted := counts.Begin(httptest.NewRecorder(), r, q)
		counted.WriteHeader(code)
		counted.End(r, q)
	}

	for i := range 1100 {
		serve(fmt.Sprint("forbidden", i), http.StatusForbidden)
	}
	serve("pods", http.StatusOK)

	var text exposition.Text
	counts.Write(&text)
	if !strings.Contains(string(text.Bytes), `resource="pods"`) {
		t.Error("a request that has succeeded lacks its labels")
	}
}
