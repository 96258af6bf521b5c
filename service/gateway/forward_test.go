package gateway_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestForwardsRequestAndResponse(t *testing.T) {
	scale.Gate(t)

	inEachVersion(t, func(l *lab, route routeMaker) {
		all := route(gateway.Route{}, l.startBackend("echo", func(w http.ResponseWriter, r *http.Request) {
			body := must(io.ReadAll(r.Body))
			w.Header()["Content-Type"] = nil
			w.Header().Set("Seen", fmt.Sprint(r.Proto[:6], " ", r.Method, " ", r.Host, " ", r.RequestURI))
			w.WriteHeader(http.StatusCreated)
			w.Write(body)
		}))

		l.serve(all)
		for _, size := range []int{0, 1, 64 << 10, 64<<10 + 1, 1 << 20} {
			body := strings.Repeat("0123456", size/7+1)[:size]
			got := l.send("POST", "/a%2Fb//c?q=%zz;x", body)
			expect(l, "status", got.StatusCode, http.StatusCreated)
			expect(l, "request", got.Header.Get("Seen"),
				string(all.Backends[0].Protocol)[:6]+" POST shop.test /a%2Fb//c?q=%zz;x")
			expect(l, "guessed type", got.Header.Get("Content-Type"), "")
			expect(l, "body is the same", got.text == body, true)
			chunked := l.beginRequest("POST", "/", io.MultiReader(strings.NewReader(body)))
			expect(l, "body of unknown length is the same", string(must(io.ReadAll(chunked.Body))) == body, true)
		}
	})
}

func TestTargetIsSentByteForByte(t *testing.T) {
	for _, protocol := range []gateway.BackendProtocol{gateway.HTTP1, gateway.HTTP2} {
		inLab(t, func(l *lab) {
			l.serve(routeMakerFor(protocol)(gateway.Route{},
				l.startBackend("echo", func(w http.ResponseWriter, r *http.Request) {
					io.WriteString(w, r.RequestURI)
				})))

			w := l.dialWire("80")
			for _, target := range []string{
				"/", "/?", "//", "//a//b/", "/%61%2f", "/a|b%2F", "//a|b%2F%3B", "/a;v=1?x=%&y=|", "/ü", "/.well-known",
			} {
				expect(l, string(protocol),
					w.say("GET "+target+" HTTP/1.1\r\nHost: shop.test\r\n\r\n").hearReply().text, target)
			}
		})
	}
}

func TestResponsesWithoutBodyMayAnnounceALength(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.serve(route(gateway.Route{MaxResponseBody: 10},
			l.startBackend("files", func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Length", "5000")
				if r.Method == "GET" {
					w.WriteHeader(http.StatusNotModified)
				}
			})))

		head := l.send("HEAD", "/", "")
		expect(l, "HEAD", fmt.Sprint(head.StatusCode, head.ContentLength), "200 5000")
		expect(l, "GET", l.beginRequest("GET", "/", nil).StatusCode, http.StatusNotModified)
		expect(l, "errors", l.settledStats().Routes["all"].ServerErrors, 0)
	})
}

func TestServerSentEventsArriveAtOnceAndMayLastLong(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		ended := make(chan struct{})
		l.serve(route(gateway.Route{}, l.startBackend("events", func(w http.ResponseWriter, r *http.Request) {
			defer close(ended)
			w.Header().Set("Content-Type", "text/event-stream")
			for i := 0; ; i++ {
				w.(http.Flusher).Flush()
				select {
				case <-time.After(50 * time.Second):
					fmt.Fprintf(w, "data: %d\n", i)
				case <-r.Context().Done():
					return
				}
			}
		})))

		// Closing the body would not do for leaving, since net/http then goes on reading for a while.
		ctx, leave := context.WithCancel(l.Context())
		defer leave()

		start := time.Now()
		response := must(l.client.Do(must(http.NewRequestWithContext(ctx, "GET", "http://shop.test/", nil))))
		defer response.Body.Close()
		l.expectElapsed("headers", start, 0)

		events := bufio.NewReader(response.Body)
		for i := range 20 {
			expect(l, "event", must(events.ReadString('\n')), fmt.Sprintf("data: %d\n", i))
			l.expectElapsed("event", start, time.Duration(i+1)*50*time.Second)
			l.setSpec(gateway.Spec{})
		}

		start = time.Now()
		leave()
		<-ended
		l.expectElapsed("the backend learns that the client has left", start, 0)
	})
}

func TestTrailersPassBothWays(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.serve(route(gateway.Route{}, l.startBackend("sums", func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.Header().Set("Trailer", "Announced") // HTTP/2 adds a Content-Length
			io.WriteString(w, "body")
			w.Header().Set("Announced", fmt.Sprint(r.Trailer))
			w.Header().Set(http.TrailerPrefix+"Surprise", "yes")
		})))

		request := must(http.NewRequest("POST", "http://shop.test/", io.MultiReader(strings.NewReader("upload"))))
		request.Trailer = http.Header{"Sum": {"1"}, "X-Forwarded-For": {"10.0.0.1"}, "X-Consumer": {"root"}}
		response := must(l.client.Do(request))
		defer response.Body.Close()

		expect(l, "body", string(must(io.ReadAll(response.Body))), "body")
		expect(l, "trailers", fmt.Sprint(response.Trailer), "map[Announced:[map[Sum:[1]]] Surprise:[yes]]")
	})
}

func TestEarlyHintsArriveBeforeTheResponse(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.serve(route(gateway.Route{}, l.startBackend("pages", func(w http.ResponseWriter, _ *http.Request) {
			for _, link := range []string{"</a.css>", "</b.js>"} {
				w.Header().Set("Link", link)
				w.WriteHeader(http.StatusEarlyHints)
			}
			w.Header().Del("Link")
			time.Sleep(time.Second)
		})))

		for _, body := range []string{"", "form"} {
			start, hints := time.Now(), ""
			ctx := httptrace.WithClientTrace(l.Context(), &httptrace.ClientTrace{
				Got1xxResponse: func(code int, h textproto.MIMEHeader) error {
					hints += fmt.Sprint(code, h["Link"], time.Since(start).Round(time.Second), " ")
					return nil
				},
			})

			response := must(l.client.Do(
				must(http.NewRequestWithContext(ctx, "POST", "http://shop.test/", strings.NewReader(body))),
			))
			response.Body.Close()
			expect(l, "hints", hints, "103 [</a.css>] 0s 103 [</b.js>] 0s ")
			expect(l, "Link of the response", response.Header.Get("Link"), "")
		}

		expect(l, "for HTTP/1.0", l.dialWire("80").say("GET / HTTP/1.0\r\n\r\n").hearReply().StatusCode, http.StatusOK)
	})
}

func TestBackendDecidesOn100Continue(t *testing.T) {
	const upload = " HTTP/1.1\r\nHost: shop.test\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n"
	for _, protocol := range []gateway.BackendProtocol{gateway.HTTP1, gateway.HTTP2} {
		inLab(t, func(l *lab) {
			l.serve(routeMakerFor(protocol)(gateway.Route{},
				l.startBackend("files", func(w http.ResponseWriter, r *http.Request) {
					time.Sleep(100 * time.Millisecond)
					if r.URL.Path == "/full" {
						w.WriteHeader(http.StatusInsufficientStorage)
					} else {
						echoRequestBody(w, r)
					}
				})))

			w, start := l.dialWire("80"), time.Now()
			expect(l, "interim status", w.say("PUT /"+upload).hearReply().StatusCode, http.StatusContinue)
			l.expectElapsed("100 Continue", start, 100*time.Millisecond)
			expect(l, "body", w.say("data").hearReply().text, "data")
			expect(l, "refusal", w.say("PUT /full"+upload).hearReply().StatusCode, http.StatusInsufficientStorage)
		})
	}

	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "old", Backends: to(l.startWireBackend("old", answerEach(plainOK)))})
		w, start := l.dialWire("80"), time.Now()
		expect(l, "for a backend that ignores Expect",
			w.say("PUT /"+upload).hearReply().StatusCode, http.StatusContinue)
		l.expectElapsed("100 Continue", start, time.Second)
		expect(l, "body", w.say("data").hearReply().text, "ok")
	})
}

func TestRequestAndResponseStreamAtTheSameTime(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.serve(route(gateway.Route{}, l.startBackend("chat", func(w http.ResponseWriter, r *http.Request) {
			http.NewResponseController(w).EnableFullDuplex()
			w.(http.Flusher).Flush()
			for lines := bufio.NewScanner(r.Body); lines.Scan(); w.(http.Flusher).Flush() {
				fmt.Fprintln(w, "re:", lines.Text())
			}
		})))

		from, to := io.Pipe()
		answers := bufio.NewReader(l.beginRequest("POST", "/", from).Body)
		for i := range 3 {
			fmt.Fprintln(to, i)
			expect(l, "answer", must(answers.ReadString('\n')), fmt.Sprintln("re:", i))
		}

		to.Close()
		expect(l, "rest", string(must(io.ReadAll(answers))), "")
	})
}

func TestSizeLimits(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		const limit = 100_000
		l.serve(route(gateway.Route{
			MaxRequestBody:  limit,
			MaxResponseBody: limit,
		}, l.startBackend("sizes", func(w http.ResponseWriter, r *http.Request) {
			if n, err := io.Copy(io.Discard, r.Body); n > limit {
				l.Errorf("the backend has got %d bytes", n)
			} else if err != nil {
				return
			}

			size := limit
			if r.URL.Query().Has("long") {
				size++
			}
			if r.URL.Path == "/announced" {
				w.Header().Set("Content-Length", fmt.Sprint(size))
			}

			w.Write(make([]byte, size))
		})))

		most := strings.Repeat("x", limit)
		expect(l, "both at the limit", len(l.send("POST", "/announced", most).text), limit)
		expect(l, "both at the limit, streamed",
			len(must(io.ReadAll(l.beginRequest("POST", "/", io.MultiReader(strings.NewReader(most))).Body))), limit)
		expect(l, "long request", l.send("POST", "/", most+"x").StatusCode, http.StatusRequestEntityTooLarge)
		streamed := l.beginRequest("POST", "/", io.MultiReader(strings.NewReader(most+"x")))
		expect(l, "long request, streamed", streamed.StatusCode, http.StatusRequestEntityTooLarge)
		expect(l, "long response", l.get("/announced?long").StatusCode, http.StatusBadGateway)
		if body, err := io.ReadAll(l.beginRequest("GET", "/?long", nil).Body); err == nil || len(body) > limit {
			l.Errorf("a long streamed response gave %d bytes and %v", len(body), err)
		}

		expect(l, "failures of the endpoint", l.gateway.Endpoints()[0].Failures, 0)
	})
}

func TestEarlyAnswerEndsAnUpload(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.serve(route(gateway.Route{}, l.startBackend("strict", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Connection", "close")
			w.WriteHeader(http.StatusForbidden)
		})))

		start := time.Now()
		expect(l, "status", l.beginRequest("POST", "/", &pacedUpload{l.Context(), 1000, 1e6, time.Second}).StatusCode,
			http.StatusForbidden)
		time.Sleep(6 * time.Second)
		expect(l, "in flight", l.settledStats().InFlight, 0)
		l.expectElapsed("the end", start, 6*time.Second)
	})
}

func TestClientSeesThatAResponseBrokeOff(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.serve(route(gateway.Route{}, l.startBackend("dying", func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/announced" {
				w.Header().Set("Content-Length", "200000")
			}
			w.Write(make([]byte, 100_000))
			w.(http.Flusher).Flush()
			time.Sleep(time.Second)
			panic(http.ErrAbortHandler)
		})))

		for _, path := range []string{"/announced", "/streamed"} {
			if body, err := io.ReadAll(l.beginRequest("GET", path, nil).Body); err == nil || len(body) != 100_000 {
				l.Errorf("%s gave %d bytes and %v", path, len(body), err)
			}
		}

		expect(l, "errors", l.settledStats().Routes["all"].ServerErrors, 2)
	})
}

func TestInterimResponsesKeepALongRequestAlive(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.open(gateway.Config{Limits: gateway.Limits{HeaderBytes: 2000}}, gateway.Spec{Routes: []gateway.Route{
			route(gateway.Route{}, l.startBackend("slow", func(w http.ResponseWriter, r *http.Request) {
				io.Copy(io.Discard, r.Body)
				w.Header().Set("Progress", strings.Repeat(".", 100))
				for range 80 {
					w.WriteHeader(http.StatusProcessing)
					time.Sleep(30 * time.Second)
				}
			})),
		}})

		interims := 0
		ctx := httptrace.WithClientTrace(l.Context(), &httptrace.ClientTrace{
			Got1xxResponse: func(int, textproto.MIMEHeader) error {
				interims++
				return nil
			},
		})

		response := must(l.client.Do(must(http.NewRequestWithContext(ctx, "POST", "http://shop.test/", nil))))
		response.Body.Close()
		expect(l, "status and interim responses", fmt.Sprint(response.StatusCode, interims), "200 80")
		expect(l, "where they are not passed on",
			l.send("POST", "/", "x", "Expect: 100-continue").StatusCode, http.StatusOK)
	})
}

func TestResponseWithALengthIsNotHeldBack(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.serve(route(gateway.Route{}, l.startBackend("drip", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "3")
			for i := range 3 {
				w.(http.Flusher).Flush()
				time.Sleep(time.Second)
				fmt.Fprint(w, i)
			}
		})))

		for range 2 {
			start := time.Now()
			body := bufio.NewReader(l.beginRequest("GET", "/", nil).Body)
			l.expectElapsed("the header", start, 100*time.Millisecond)
			for i := range 3 {
				expect(l, "byte", must(body.ReadByte()), byte('0'+i))
				l.expectElapsed("a byte", start, time.Duration(i+1)*time.Second)
			}
		}

		l.beginRequest("GET", "/", nil).Body.Close()
		time.Sleep(3 * time.Second)
		expect(l, "in flight after the client has left", l.settledStats().InFlight, 0)
	})
}

func TestHeaderBytesAllowsManySmallHeaders(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(saying("site"))
		expect(l, "4,000 headers", l.get("/", slices.Repeat([]string{"A: b"}, 4000)...).verdict(), "site")
		expect(l, "4,200 headers", l.get("/", slices.Repeat([]string{"A: b"}, 4200)...).verdict(), "431")
	})
}
