package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestRouteHasItsStatisticsAsLongAsItsNameLasts(t *testing.T) {
	inLab(t, func(l *lab) {
		api := gateway.Route{
			Name: "api",
			Backends: to(l.startBackend("web", func(w http.ResponseWriter, r *http.Request) {
				time.Sleep(must(time.ParseDuration(r.Header.Get("Wait"))))
				w.WriteHeader(must(strconv.Atoi(r.URL.Path[1:])))
				io.WriteString(w, "abc")
			})),
			Timeouts: gateway.Timeouts{Idle: time.Hour},
		}

		other := saying("other", under("/other")...)
		l.serve(api, other, saying("unused", under("/unused")...))
		l.send("POST", "/200", "12345", "Wait: 10ms")
		l.get("/404", "Wait: 10ms1ns")
		l.get("/other")
		l.setSpec(gateway.Spec{Routes: []gateway.Route{other, api}})
		l.get("/500", "Wait: 2m")
		synctest.Wait()

		stats := l.gateway.Stats()
		expect(l, "used, all, in flight",
			fmt.Sprint(len(stats.Routes), stats.ConfiguredRoutes, stats.InFlight), "2 2 0")

		got := stats.Routes["api"]
		for bound, want := range map[string]uint64{"0.005": 0, "0.01": 1, "0.025": 2, "60": 2, "+Inf": 3} {
			if n, ok := got.DurationBucket[bound]; !ok || n != want {
				l.Errorf("bucket %s of %v: want %d", bound, got.DurationBucket, want)
			}
		}

		got.Duration, got.DurationBucket = got.Duration.Round(time.Millisecond), nil
		expect(l, "statistics", fmt.Sprint(got), fmt.Sprint(gateway.RouteStats{
			Requests:      3,
			ClientErrors:  1,
			ServerErrors:  1,
			BytesReceived: 5,
			BytesSent:     9,
			Duration:      2*time.Minute + 20*time.Millisecond,
		}))

		l.setSpec(gateway.Spec{Routes: []gateway.Route{other}})
		expect(l, "routes after one has gone", len(l.gateway.Stats().Routes), 1)
	})
}
