package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestTimeoutsEndABackendThatHangs(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		a, b := l.startBackend("a", l.hangUntilEnd), l.startBackend("b", l.hangUntilEnd)
		var log lockedText
		l.open(gateway.Config{AccessLog: log.asLogger()}, gateway.Spec{})

		for _, c := range []struct {
			method   string
			timeouts gateway.Timeouts
			after    time.Duration
			reason   string
		}{
			{"GET", gateway.Timeouts{}, 2 * time.Minute, "idle timeout"},
			{"POST", gateway.Timeouts{Idle: time.Hour}, time.Hour, "idle timeout"},
			{"GET", gateway.Timeouts{Request: 3 * time.Second}, 3 * time.Second, "Timeouts.Request"},
			{"GET", gateway.Timeouts{Backend: 2 * time.Second}, 4 * time.Second, "Timeouts.Backend"},
			{"POST", gateway.Timeouts{Backend: 2 * time.Second}, 2 * time.Second, "Timeouts.Backend"},
			{"GET", gateway.Timeouts{Backend: 2 * time.Second, Request: 3 * time.Second}, 3 * time.Second, "Timeouts.Request"},
		} {
			l.setSpec(gateway.Spec{Routes: []gateway.Route{route(gateway.Route{Timeouts: c.timeouts}, a, b)}})
			what, start, logged := fmt.Sprint(c.method, c.timeouts), time.Now(), len(log.String())
			expect(l, what, l.send(c.method, "/", "").StatusCode, http.StatusGatewayTimeout)
			l.expectElapsed(what, start, c.after)
			expect(l, "in flight", l.settledStats().InFlight, 0)
			expectSubstring(l, what, log.String()[logged:], c.reason)
		}
	})
}

func TestResponseThatMovesIsNotIdle(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		addr := l.startBackend("slow", func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/announced" {
				w.Header().Set("Content-Length", "4")
			}
			for _, piece := range []string{"", "s", "l", "o", "w"} {
				time.Sleep(50 * time.Second)
				io.WriteString(w, piece)
				w.(http.Flusher).Flush()
			}
		})

		l.serve(route(gateway.Route{}, addr))
		expect(l, "with a length", l.get("/announced").text, "slow")
		expect(l, "without", l.get("/").text, "slow")

		l.setSpec(gateway.Spec{
			Routes: []gateway.Route{route(gateway.Route{Timeouts: gateway.Timeouts{Request: 220 * time.Second}}, addr)},
		})
		if body, err := io.ReadAll(l.beginRequest("GET", "/", nil).Body); err == nil || string(body) != "slo" {
			l.Errorf("Timeouts.Request gave %q and %v", body, err)
		}
		time.Sleep(time.Minute)
	})
}

func TestUploadThatMovesHasNoLimitAndOneThatCrawlsGets408(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.serve(route(gateway.Route{}, l.startBackend("files", func(w http.ResponseWriter, r *http.Request) {
			if n, err := io.Copy(io.Discard, r.Body); err == nil {
				fmt.Fprint(w, n)
			}
		})))
		hour := l.beginRequest("PUT", "/", &pacedUpload{l.Context(), 9000, 120, 30 * time.Second})
		expect(l, "300 bytes a second for an hour", string(must(io.ReadAll(hour.Body))), "1080000")

		start := time.Now()
		crawling := l.beginRequest("PUT", "/", &pacedUpload{l.Context(), 128 * 7, 1000, 7 * time.Second})
		expect(l, "half the least rate", crawling.StatusCode, http.StatusRequestTimeout)
		if took := time.Since(start); took < 110*time.Second || took > 125*time.Second {
			l.Errorf("it fell behind by a minute after %v", took)
		}

		w := l.dialWire("80")
		start = time.Now()
		expect(l, "a short body that stops",
			w.say("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf").hearReply().StatusCode, 408)
		l.expectElapsed("408", start, time.Minute)
		w.hearAll()
		expect(l, "failures of the endpoint", l.gateway.Endpoints()[0].Failures, 0)
	})
}

func TestClientThatDoesNotReadIsDropped(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		written := make(chan int, 1)
		l.serve(route(gateway.Route{}, l.startBackend("endless", func(w http.ResponseWriter, r *http.Request) {
			total := 0
			for piece := make([]byte, 32<<10); r.URL.Path == "/endless"; total += len(piece) {
				if _, err := w.Write(piece); err != nil {
					written <- total
					return
				}
			}
		})))

		start := time.Now()
		l.beginRequest("GET", "/endless", nil)
		time.Sleep(time.Second)
		expect(l, "another request", l.get("/").StatusCode, http.StatusOK)
		if total := <-written; total > 10<<20 { // two windows of HTTP/2, one of them the client's
			l.Errorf("%d bytes were taken from the backend", total)
		}

		l.expectElapsed("the end", start, time.Minute)
		expect(l, "in flight", l.settledStats().InFlight, 0)
		expect(l, "failures of the endpoint", l.gateway.Endpoints()[0].Failures, 0)
	})
}

func TestHTTP2ClientWithoutAWindowIsDropped(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "a", Matches: []gateway.Match{{Path: "/a"}}, Backends: to(l.startNamed("a")...)})
		for _, path := range []string{"/a", "/unmatched"} {
			f, start := l.dialFrames(0, 4, 0, 0, 0, 0), time.Now() // SETTINGS_INITIAL_WINDOW_SIZE is 0
			f.SetDeadline(start.Add(time.Hour))
			f.sendGet(1, path)
			f.hearOutcome()
			expect(l, path, f.hearOutcome(), "reset")
			l.expectElapsed(path, start, time.Minute)
		}
	})
}

func TestFinishedHTTP2StreamsLeaveNoTimers(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{
			Name: "all",
			Backends: to(l.startBackend("a", func(w http.ResponseWriter, r *http.Request) {
				io.WriteString(w, r.URL.RawQuery)
				if r.URL.Path == "/hang" {
					l.hangUntilEnd(w, r)
				}
			})),
		})

		f := l.dialFrames()
		for i := range uint32(90) {
			f.sendGet(2*i+1, []string{"/", "/?body", "/hang"}[i%3])
			time.Sleep(time.Millisecond)
			if i%3 == 2 {
				f.sendReset(2*i+1, codeCancel)
			}
		}

		for frame := range f.hearFrames {
			if frame.kind == frameReset {
				l.Fatalf("stream %d was reset after its end", frame.stream)
			}
		}
	})
}

// stalledClient sends no body, and takes a second for each write. Its interrupted read fails only during that write.
type stalledClient struct {
	*httptest.ResponseRecorder
	interrupted chan struct{}
	interrupt   func()
	isCutOff    atomic.Bool
}

func (c *stalledClient) Read([]byte) (int, error) {
	<-c.interrupted
	time.Sleep(time.Millisecond)
	return 0, os.ErrDeadlineExceeded
}

func (c *stalledClient) Write(p []byte) (int, error) {
	time.Sleep(time.Second)
	if c.isCutOff.Load() {
		return 0, os.ErrDeadlineExceeded
	}
	return c.ResponseRecorder.Write(p)
}

func (c *stalledClient) SetReadDeadline(deadline time.Time) error {
	if deadline.Before(time.Now()) {
		c.interrupt()
	}
	return nil
}

func (c *stalledClient) SetWriteDeadline(deadline time.Time) error {
	if !deadline.IsZero() && deadline.Before(time.Now()) {
		c.isCutOff.Store(true)
	}
	return nil
}

func TestInterruptedUploadDoesNotCutOffItsResponse(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.open(gateway.Config{}, gateway.Spec{
			Listeners: []gateway.Listener{{}},
			Routes:    []gateway.Route{route(gateway.Route{}, l.startBackend("a", echoRequestBody))},
		})

		client := &stalledClient{ResponseRecorder: httptest.NewRecorder(), interrupted: make(chan struct{})}
		client.interrupt = sync.OnceFunc(func() { close(client.interrupted) })
		l.gateway.ServeHTTP(client, httptest.NewRequest("PUT", "/", client))

		expect(l, "status", client.Code, http.StatusRequestTimeout)
		expect(l, "the response was cut off", client.isCutOff.Load(), false)
	})
}
