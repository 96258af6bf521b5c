package gateway_test

import (
	"encoding/binary"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2/hpack"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// serveFrameBackend opens the gateway with one HTTP/2 endpoint, which calls answer with the number of each request,
// from 1.
func (l *lab) serveFrameBackend(answer func(f *frameWire, stream uint32, n int64)) *atomic.Int64 {
	var count atomic.Int64
	l.serve(routeMakerFor(gateway.HTTP2)(gateway.Route{}, l.startWireBackend("frames", func(w *wire) {
		f := acceptFrames(w)
		for frame := range f.hearFrames {
			if frame.kind == frameHeaders {
				answer(f, frame.stream, count.Add(1))
			}
		}
	})))

	return &count
}

func TestRequestThatHTTP2HasNotProcessedIsSentAgain(t *testing.T) {
	for name, decline := range map[string]func(*frameWire, uint32){
		"REFUSED_STREAM": func(f *frameWire, stream uint32) { f.sendReset(stream, codeRefusedStream) },
		"GOAWAY": func(f *frameWire, stream uint32) {
			f.sendFrame(frameGoAway, 0, 0, binary.BigEndian.AppendUint64(nil, uint64(max(stream, 2)-2)<<32))
		},
	} {
		for _, body := range []string{"", "body"} {
			inLab(t, func(l *lab) {
				count := l.serveFrameBackend(func(f *frameWire, stream uint32, n int64) {
					if n == 1 || n == 3 {
						f.sendHeaders(stream, flagEndStream, ":status", "200")
					} else {
						decline(f, stream)
					}
				})

				l.get("/")
				what := fmt.Sprintf(" of POST %q after %s", body, name)
				expect(l, "status"+what, l.send("POST", "/", body).StatusCode, http.StatusOK)
				expect(l, "retries and failures"+what,
					fmt.Sprint(l.gateway.Stats().Retries, l.gateway.Endpoints()[0].Failures), "1 0")
				start := time.Now()
				expect(l, "status if it goes on"+what, l.send("POST", "/", body).StatusCode,
					http.StatusServiceUnavailable)
				l.expectElapsed("503"+what, start, 0)
				expect(l, "counted tries"+what, int64(l.gateway.Endpoints()[0].Requests), count.Load())
			})
		}
	}
}

// The gateway relies on net/http not to take this reset for a refusal.
func TestPOSTIsNotRepeatedAfterAProtocolError(t *testing.T) {
	for _, body := range []string{"", "body"} {
		inLab(t, func(l *lab) {
			count := l.serveFrameBackend(func(f *frameWire, stream uint32, _ int64) {
				f.sendReset(stream, codeProtocolError)
			})
			expect(l, "status", l.send("POST", "/", body).StatusCode, http.StatusServiceUnavailable)
			expect(l, "tries", count.Load(), 1)
		})
	}
}

func TestHTTP2ConnectionThatBreaksIsReplaced(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serveFrameBackend(func(f *frameWire, stream uint32, _ int64) {
			if stream > 1 {
				f.Close()
			}
			f.sendHeaders(stream, flagEndStream, ":status", "200")
		})

		for range 3 {
			expect(l, "GET", l.get("/").StatusCode, http.StatusOK)
		}

		expect(l, "POST", l.send("POST", "/", "").StatusCode, http.StatusServiceUnavailable)
	})
}

func TestInvalidHTTP2ResponsesAreNotPassedOn(t *testing.T) {
	for _, status := range []string{"99", "101", "2000", "-200", "ok", "103"} {
		inLab(t, func(l *lab) {
			l.serveFrameBackend(func(f *frameWire, stream uint32, _ int64) {
				for range 100 {
					f.sendHeaders(stream, 0, ":status", status)
					if status[0] != '1' {
						return
					}
				}
			})

			w := l.dialWire("80").say(plainGet)
			got := w.hearReply()
			for got.StatusCode == http.StatusEarlyHints {
				got = w.hearReply()
			}

			if got.StatusCode != http.StatusBadGateway && got.StatusCode != http.StatusServiceUnavailable {
				l.Errorf("status %s gave %d", status, got.StatusCode)
			}
		})
	}

	inLab(t, func(l *lab) {
		l.serveFrameBackend(func(f *frameWire, stream uint32, _ int64) {
			f.sendHeaders(stream, 0, ":status", "200", "content-length", "1", "content-length", "2")
			f.sendFrame(frameData, flagEndStream, stream, []byte("ok"))
		})
		expect(l, "two lengths", l.get("/").text, "ok")
	})

	inLab(t, func(l *lab) {
		l.serve(routeMakerFor(gateway.HTTP2)(gateway.Route{}, l.startWireBackend("old", answerEach(plainOK))))
		expect(l, "a backend without HTTP/2", l.get("/").StatusCode, http.StatusServiceUnavailable)
	})
}

func TestRequestWaitsForTheSettingsOfItsHTTP2Connection(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(routeMakerFor(gateway.HTTP2)(gateway.Route{}, l.startWireBackend("slow", func(w *wire) {
			w.hearBytes(len(http2Preface))
			w.say("\x00") // an empty SETTINGS frame, in two parts
			time.Sleep(time.Second)

			f := &frameWire{w.say("\x00\x00\x04\x00\x00\x00\x00\x00"), hpack.NewDecoder(4096, nil)}
			status := "400"
			for frame := range f.hearFrames {
				if frame.kind == frameSettings && frame.flags == flagAck {
					status = "200"
				} else if frame.kind == frameHeaders {
					f.sendHeaders(frame.stream, flagEndStream, ":status", status)
				}
			}
		})))

		expect(l, "status", l.get("/").StatusCode, http.StatusOK)
	})
}

func TestRequestsWaitOnceForAnEndpointThatDoesNotBeginHTTP2(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(routeMakerFor(gateway.HTTP2)(gateway.Route{}, l.startWireBackend("mute", func(w *wire) {
			w.hearBytes(1 << 10)
		})))
		var clients sync.WaitGroup
		for range 5 {
			clients.Go(func() { expect(l, "status", l.get("/").StatusCode, http.StatusServiceUnavailable) })
		}
		clients.Wait()
		expect(l, "retries", l.gateway.Stats().Retries, 0)
	})
}

func TestMoreRequestsThanAnHTTP2BackendHasStreams(t *testing.T) {
	for _, body := range []string{"", "body"} {
		sendBurstToNarrowBackend(t, body)
	}
}

func sendBurstToNarrowBackend(t *testing.T, body string) {
	inLab(t, func(l *lab) {
		listener := must(l.net.Host("narrow").Listen(l.Context(), "tcp", ":8080"))
		server := &http.Server{Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxConcurrentStreams: 5}}
		server.Protocols.SetUnencryptedHTTP2(true)

		server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			time.Sleep(time.Second)
			echoRequestBody(w, r)
		})

		go server.Serve(listener)
		defer server.Close()

		l.serve(routeMakerFor(gateway.HTTP2)(gateway.Route{}, listener.Addr().String()))
		l.net.SetLink("narrow", "gateway", memnet.Link{Latency: time.Millisecond})
		var clients sync.WaitGroup
		start := time.Now()

		for range 40 {
			clients.Go(func() {
				r := l.send("POST", "/", body)
				expect(l, "answer", fmt.Sprint(r.StatusCode, " ", r.text), "200 "+body)
			})
		}

		clients.Wait()
		expect(l, "whole seconds", time.Since(start).Truncate(time.Second), time.Second)
	})
}

func TestHealthChecksOverHTTP2DoNotPileUp(t *testing.T) {
	inLab(t, func(l *lab) {
		all := routeMakerFor(gateway.HTTP2)(gateway.Route{}, l.startNamed("a")...)
		all.Backends[0].Check = &gateway.HealthCheck{Path: "/", Interval: time.Second}
		l.serve(all)
		time.Sleep(10 * time.Second)
		before := leak.HeapBytes()
		time.Sleep(100 * time.Second)
		if grown := leak.HeapBytes() - before; grown > 500<<10 {
			l.Errorf("100 checks have left %d bytes", grown)
		}
	})
}
