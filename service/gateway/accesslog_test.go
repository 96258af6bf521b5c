package gateway_test

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
)

const someTraceparent = "Traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

func TestAccessLogTellsWhoAskedWhatAndWhoAnswered(t *testing.T) {
	inLab(t, func(l *lab) {
		var log logBook
		addr := l.startBackend("web", func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(time.Second)
			w.WriteHeader(http.StatusCreated)
			io.WriteString(w, "done")
		})

		l.open(gateway.Config{AccessLog: log.newLogger()}, gateway.Spec{
			Consumers: withKeys("ann"),
			Routes: []gateway.Route{
				{Name: "api", Matches: under("/api"), Backends: to(addr), Auth: &gateway.Auth{APIKeyHeader: "Key"}, Rewrite: &gateway.Rewrite{Path: "/"}},
				{Name: "broken", Matches: under("/broken"), Backends: []gateway.Backend{{Invalid: "no grant"}}},
			},
		})

		start := time.Now()
		l.send("POST", "/api/%7e?q", "order", "Key: ann", someTraceparent, "Referer: r", "User-Agent: u",
			"X-Request-Id: 7")
		expect(l, "text for the client", l.get("/broken").text, "Internal Server Error\n")
		l.get("/api")
		l.get("/other")
		records := log.recordsOf("request")
		expect(l, "record", fmt.Sprint(records[0]), fmt.Sprint(map[string]any{
			"time":       start.Format(time.RFC3339),
			"level":      "INFO",
			"msg":        "request",
			"client":     l.net.Host("client").Addr(),
			"method":     "POST",
			"host":       "shop.test",
			"target":     "/api/%7e?q",
			"protocol":   "HTTP/1.1",
			"status":     201,
			"bytes_in":   5,
			"bytes_out":  4,
			"duration":   1e9,
			"request_id": "7",
			"route":      "api",
			"backend":    addr,
			"endpoint":   addr,
			"consumer":   "ann",
			"trace_id":   "0af7651916cd43dd8448eb211c80319c",
			"referer":    "r",
			"user_agent": "u",
		}))

		var refusals []any
		for _, r := range records[1:] {
			refusals = append(refusals, []any{r["status"], r["route"], r["error"]})
		}

		expect(l, "refusals", fmt.Sprint(refusals),
			"[[500 broken invalid backend: no grant] [401 api no credentials] [404 <nil> no route]]")
	})
}

func TestAccessLogNeverHasAPIKeys(t *testing.T) {
	inLab(t, func(l *lab) {
		var log logBook
		l.open(gateway.Config{AccessLog: log.newLogger()}, gateway.Spec{
			Consumers: withKeys("ann"),
			Routes: []gateway.Route{
				{
					Name:    "api",
					Matches: under("/api"),
					Handler: http.NotFoundHandler(),
					Auth:    &gateway.Auth{APIKeyQuery: "key"},
				},
			},
		})

		for _, target := range []string{"/api?key=ann&q", "/api?key=wrong&q", "/misspelt?key=ann&q"} {
			l.get(target)
			synctest.Wait()
		}

		var targets []any
		for _, r := range log.recordsOf("request") {
			targets = append(targets, r["target"])
		}

		expect(l, "targets", fmt.Sprint(targets), "[/api?q /api?q /misspelt?q]")
	})
}

func TestAccessLogTellsWhyAServiceHasNoEndpoint(t *testing.T) {
	inLab(t, func(l *lab) {
		var log logBook
		l.open(gateway.Config{AccessLog: log.newLogger()}, gateway.Spec{Routes: []gateway.Route{
			{Name: "r", Backends: []gateway.Backend{{Service: "shop/web", Port: 81}}},
		}})
		l.get("/")
		synctest.Wait()
		l.followTracker(clusterparts.Service{Ports: []clusterparts.ServicePort{{Port: 80, TargetPort: 8080}}}).Sync(1)
		synctest.Wait()
		l.get("/")
		synctest.Wait()
		records := log.recordsOf("request")
		expect(l, "without the service", records[0]["error"], any("the gateway has not been given the service"))
		expect(l, "without the port",
			records[1]["error"], any("the service has no such port, or several and the backend names none"))
	})
}

func TestCombinedFormatCannotBeForged(t *testing.T) {
	inLab(t, func(l *lab) {
		var log logBook
		l.open(gateway.Config{AccessLog: slog.New(gateway.NewCombinedHandler(&log))}, gateway.Spec{
			Consumers: withKeys("ann lee"),
			Routes:    []gateway.Route{guardedBy(&gateway.Auth{APIKeyHeader: "Key"}, "ok")},
		})
		l.get(`/a?b="`, "Key: ann lee", "Referer: https://a.test/", "User-Agent: x\" 200\t\\ä")
		synctest.Wait()
		l.get("/", "User-Agent: ")
		client, now := l.net.Host("client").Addr().String(), time.Now().Format(" [02/Jan/2006:15:04:05 -0700] ")
		expect(l, "log", log.String(), client+` - ann\x20lee`+now+
			`"GET /a?b=\x22 HTTP/1.1" 200 2 "https://a.test/" "x\x22 200\x09\x5C\xC3\xA4"`+"\n"+
			client+" - -"+now+`"GET / HTTP/1.1" 401 13 "-" "-"`+"\n")
	})
}

func TestUnmatchedRequestsLeaveATraceButCannotFloodTheLog(t *testing.T) {
	inLab(t, func(l *lab) {
		var log logBook
		l.open(gateway.Config{Logger: log.newLogger()}, gateway.Spec{})
		expect(l, "answers", l.tallyVerdicts(50, "/lost?secret")["404"], 50)
		time.Sleep(time.Second)
		l.get("/a/../b")

		var got []any
		for _, r := range log.recordsOf("no route taken") {
			got = append(got, []any{r["target"], r["reason"], r["count"]})
		}

		expect(l, "log", fmt.Sprint(got),
			"[[shop.test/lost no route 1] [shop.test/a/../b the path has a dot segment or NUL 51]]")
		expect(l, "Unmatched", l.gateway.Stats().Unmatched, 51)
	})
}

func TestOnlyAValidTraceContextIsPassedOn(t *testing.T) {
	inLab(t, func(l *lab) {
		web := l.startWitness("web")
		l.serve(gateway.Route{Name: "r", Backends: to(web.addr)})

		const trace, span = "-0af7651916cd43dd8448eb211c80319c", "-b7ad6b7169203331"
		for _, parent := range []string{"00" + trace + span + "-01", "01" + trace + span + "-00-more"} {
			l.get("/", "Traceparent: "+parent, "Tracestate: a=1", "Tracestate: b=2", "Baggage: c=3")
			expectHeaders(l, web.last(l).Header, "Traceparent: "+parent, "Tracestate: a=1|b=2", "Baggage: c=3")
		}

		for _, parent := range []string{
			"",
			"00" + trace + span,
			"ff" + trace + span + "-01",
			"00" + trace + span + "-01-more",
			"00" + trace + span + "-0A",
			"00" + trace + "-0000000000000000-01",
			"00-00000000000000000000000000000000" + span + "-01",
		} {
			l.get("/", "Traceparent: "+parent, "Tracestate: a=1")
			expectHeaders(l, web.last(l).Header, "Traceparent: ", "Tracestate: ")
		}

		l.get("/", someTraceparent, someTraceparent)
		expectHeaders(l, web.last(l).Header, "Traceparent: ")
	})
}
