package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestRaisingOneTimeoutLowersNoOther(t *testing.T) {
	for _, c := range []struct {
		timeouts        gateway.Timeouts
		request, tunnel time.Duration
	}{
		{gateway.Timeouts{}, time.Minute, time.Hour},
		{gateway.Timeouts{Idle: 62 * time.Second}, 62 * time.Second, time.Hour},
		{gateway.Timeouts{Idle: 2 * time.Hour}, 2 * time.Hour, 2 * time.Hour},
		{gateway.Timeouts{Idle: time.Second}, time.Second, time.Second},
		{gateway.Timeouts{Idle: time.Second, Tunnel: 3 * time.Hour}, time.Second, 3 * time.Hour},
		{gateway.Timeouts{Tunnel: time.Second}, time.Minute, time.Second},
	} {
		inLab(t, func(l *lab) {
			l.serve(gateway.Route{
				Name:     "all",
				Timeouts: c.timeouts,
				GRPCWeb:  true,
				Backends: to(l.startBackend("silent", func(w http.ResponseWriter, r *http.Request) {
					if r.URL.Path == "/socket" {
						echoWebSocket.ServeHTTP(w, r)
					} else {
						l.hangUntilEnd(w, r)
					}
				})),
			})

			l.useH2C()
			for contentType, want := range map[string]time.Duration{
				"text/plain":           c.request,
				"application/grpc":     c.tunnel,
				"application/grpc-web": c.tunnel,
			} {
				start := time.Now()
				l.send("POST", "/", "", "Content-Type: "+contentType)
				l.expectElapsed(fmt.Sprint(c.timeouts, " the end of ", contentType), start, want)
			}

			start := time.Now()
			io.ReadAll(l.dialWebSocket("/socket"))
			l.expectElapsed(fmt.Sprint(c.timeouts, " the end of a WebSocket"), start, c.tunnel)
		})
	}
}

func TestTimeoutsCanBeLifted(t *testing.T) {
	const never = gateway.NoTimeout
	for limit, timeouts := range map[time.Duration]gateway.Timeouts{
		0:     {Request: never, Backend: never, Idle: never},
		never: {},
	} {
		inLab(t, func(l *lab) {
			l.open(gateway.Config{Limits: gateway.Limits{Idle: limit}}, gateway.Spec{Routes: []gateway.Route{{
				Name:     "all",
				Timeouts: timeouts,
				Backends: to(l.startBackend("slow", func(w http.ResponseWriter, r *http.Request) {
					time.Sleep(5 * time.Hour)
					echoRequestBody(w, r)
				})),
			}}})

			upload := io.MultiReader(strings.NewReader("a"), &pacedUpload{l.Context(), 1, 1, 10 * time.Hour})
			got := l.beginRequest("POST", "/", upload)
			expect(l, "status and length", fmt.Sprint(got.StatusCode, len(must(io.ReadAll(got.Body)))), "200 2")
		})
	}
}
