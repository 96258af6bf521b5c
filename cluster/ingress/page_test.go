package ingress_test

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestPageAddsUpTheRequestsOfAllGateways(t *testing.T) {
	simulate(t, ingress.Config{}, func(l *lab) {
		l.rollOut("v1")
		l.check(l.n.Routes.Put(l.ctx, "default/shop", workload.Route{Hosts: []string{"shop.test"}, Service: "web"}))
		l.apply(`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: lost}, spec: {rules: [{host: lost.test, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: missing, port: {number: 80}}}}]}}]}}`)
		l.check(l.n.WaitServing(l.ctx, "Route", "default/shop"))
		l.awaitProblem("Ingress/default/lost", "missing")
		type traffic struct{ Requests, Errors float64 }
		var page struct {
			Traffic traffic
			Routes  struct {
				Items []struct {
					Kind, Key, State string
					Hosts, Services  []string
					Traffic          traffic
				}
			}
		}

		tick := time.Tick(time.Second)
		for range 8 {
			<-tick
			answer := httptest.NewRecorder()
			l.n.Handler().ServeHTTP(answer, httptest.NewRequest("GET", "/state.json", nil))
			l.check(nil, json.Unmarshal(answer.Body.Bytes(), &page))
			time.Sleep(300 * time.Millisecond)
			l.expectEverywhere("http://shop.test:80/", "200 v1")
			l.get("n2", "http://lost.test:80/")
		}

		const want = "{{4 1} {[{Route default/shop Served [shop.test] [web] {3 0}} {Ingress default/lost Unserved [lost.test] [missing] {1 1}}]}}"
		if got := fmt.Sprint(page); got != want {
			l.Errorf("the page has %s", got)
		}
	})
}

func TestPageCountsTheRequestsThroughAWorker(t *testing.T) {
	scale.Gate(t)

	simulateEdge(t, ingress.Config{}, func(l *lab) {
		l.openShop("n1")

		for _, server := range []string{"n1", "n2", "n3"} { // two of them reach the worker through the third
			var page struct{ Traffic struct{ Requests float64 } }
			tick := time.Tick(time.Second)
			for range 8 {
				<-tick
				answer := httptest.NewRecorder()
				l.Node(server).Handler().ServeHTTP(answer, httptest.NewRequest("GET", "/state.json", nil))
				l.check(nil, json.Unmarshal(answer.Body.Bytes(), &page))

				time.Sleep(300 * time.Millisecond)
				l.get("w1", "https://shop.test/")
			}

			if page.Traffic.Requests != 1 {
				l.Errorf("the page of %s has %v requests a second", server, page.Traffic.Requests)
			}
		}
	})
}
