package gateway_test

// These tests show that the streams of one HTTP/2 connection do not harm each other.

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// endlessBody counts what is taken from it.
type endlessBody struct{ atomic.Int64 }

func (b *endlessBody) Read(p []byte) (int, error) {
	b.Add(int64(len(p)))
	return len(p), nil
}

func TestUploadsThatWaitHoldUpNoOther(t *testing.T) {
	inLab(t, func(l *lab) {
		const streams = 20
		l.useH2C()
		l.open(gateway.Config{Limits: gateway.Limits{Streams: streams}}, gateway.Spec{Routes: []gateway.Route{
			{Name: "busy", Matches: under("/busy"), Handler: http.HandlerFunc(l.hangUntilEnd)},
			{Name: "echo", Backends: to(l.startBackend("echo", echoRequestBody))},
		}})
		l.get("/")
		ctx, cancel := context.WithCancel(l.Context())
		defer cancel()

		for range streams - 1 {
			go l.client.Do(must(http.NewRequestWithContext(ctx, "POST", "http://shop.test/busy", new(endlessBody))))
		}

		time.Sleep(time.Second)
		start := time.Now()
		expect(l, "answer", l.send("POST", "/", "x").text, "x")
		l.expectElapsed("the answer", start, 0)
		expect(l, "connections", l.gateway.Stats().Accepted, 1)
	})
}

func TestLeavingAnAnsweredStreamIsNoRapidReset(t *testing.T) {
	inLab(t, func(l *lab) {
		l.useH2C()
		l.open(gateway.Config{Limits: gateway.Limits{Streams: 4}}, gateway.Spec{Routes: []gateway.Route{
			{Name: "all", Backends: to(l.startBackend("watch", func(w http.ResponseWriter, r *http.Request) {
				w.(http.Flusher).Flush()
				l.hangUntilEnd(w, r)
			}))},
		}})

		for range 30 {
			l.beginRequest("GET", "/", nil).Body.Close()
			time.Sleep(10 * time.Millisecond)
		}

		expect(l, "accepted and dropped", fmt.Sprint(l.gateway.Stats().Accepted, l.gateway.Stats().Dropped), "1 0")
	})
}

func TestSlowReaderCostsOneWindow(t *testing.T) {
	inLab(t, func(l *lab) {
		var source endlessBody
		l.serve(routeMakerFor(gateway.HTTP2)(gateway.Route{},
			l.startBackend("a", func(w http.ResponseWriter, _ *http.Request) { io.Copy(w, &source) })))
		l.dialFrames().sendGet(1, "/")
		time.Sleep(time.Second)
		if taken := source.Load(); taken < 256<<10 || taken > 512<<10 {
			l.Errorf("%d KiB were taken from the backend", taken>>10)
		}
	})
}
