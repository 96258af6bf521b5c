package gateway_test

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func grpcFrame(flags byte, payload string) string {
	return string(binary.BigEndian.AppendUint32([]byte{flags}, uint32(len(payload)))) + payload
}

// startGRPCEcho answers with the request's messages, and then as the path says.
func (l *lab) startGRPCEcho() string {
	return l.startBackend("grpc", func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return
		}

		expect(l, "request", fmt.Sprint(r.Proto, r.Header["Content-Type"], r.Header["Te"]),
			"HTTP/2.0[application/grpc+proto] [trailers]")
		w.Header().Set("Content-Type", "application/grpc+proto")

		if r.URL.Path == "/missing" {
			w.Header().Set("Grpc-Status", "5")
			return
		}

		for _, piece := range [][]byte{body[:1], body[1:]} {
			w.Write(piece)
			w.(http.Flusher).Flush()
			time.Sleep(time.Second)
		}

		if r.URL.Path == "/dies" {
			panic(http.ErrAbortHandler)
		}

		w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
	})
}

func TestGRPCGetsEveryOutcomeAsAStatus(t *testing.T) {
	inLab(t, func(l *lab) {
		l.useH2C()
		l.serve(
			gateway.Route{Name: "echo", Hosts: []string{"shop.test"}, Backends: to(l.startGRPCEcho())},
			gateway.Route{Name: "dead", Hosts: []string{"dead.test"}, Backends: to(l.closedAddr("dead"))},
			gateway.Route{
				Name:     "slow",
				Hosts:    []string{"slow.test"},
				Backends: to(l.startBackend("slow", l.hangUntilEnd)),
			},
		)

		for target, want := range map[string]string{ // in the header, and in the trailer
			"/echo": "[] [0]", "/missing": "[5] []", "/dies": "[] [14]",
			"http://dead.test/": "[14] []", "http://slow.test/": "[4] []", "http://other.test/": "[12] []",
		} {
			got := l.send("POST", target, grpcFrame(0, "hi"), "Content-Type: application/grpc+proto", "Te: trailers")
			expect(l, target, fmt.Sprint(got.StatusCode, got.Header["Grpc-Status"], got.Trailer["Grpc-Status"]),
				"200 "+want)
		}

		expect(l, "errors", l.settledStats().Routes["echo"].ServerErrors, 1)
	})
}

// decodePaddedGroups reads base64 that may have padding anywhere, as gRPC-Web's clients do.
func decodePaddedGroups(text string) (decoded string) {
	for ; text != ""; text = text[4:] {
		decoded += string(must(base64.StdEncoding.DecodeString(text[:4])))
	}
	return decoded
}

func TestGRPCWebIsTranslated(t *testing.T) {
	for _, form := range []string{"web", "web-text"} {
		for _, isHTTP2 := range []bool{false, true} {
			inLab(t, func(l *lab) {
				if isHTTP2 {
					l.useH2C()
				}

				l.serve(gateway.Route{Name: "echo", GRPCWeb: true, Backends: to(l.startGRPCEcho())})
				contentType := "application/grpc-" + form + "+proto"
				first := grpcFrame(0, "hi")
				second := grpcFrame(0, strings.Repeat("x", 5000))

				encode, decode := func(s string) string { return s }, func(s string) string { return s }
				if form == "web-text" {
					encode = func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
					decode = decodePaddedGroups
				}

				call := func(path, body string) reply {
					got := l.send("POST", path, body, "Content-Type: "+contentType)
					expect(l, "type and trailers",
						fmt.Sprint(got.Header["Content-Type"], len(got.Trailer)), "["+contentType+"] 0")
					return got
				}

				expect(l, "messages and trailers", decode(call("/echo", encode(first)+encode(second)).text),
					first+second+grpcFrame(0x80, "grpc-status: 0\r\n"))
				missing := call("/missing", encode(first))
				expect(l, "trailers only", missing.Header.Get("Grpc-Status")+missing.text, "5")
				expect(l, "a backend that dies between messages", decode(call("/dies", encode(first)).text),
					first+grpcFrame(0x80, "grpc-message: Service Unavailable\r\ngrpc-status: 14\r\n"))

				// The trailers would be taken for the rest of the message.
				half := l.beginRequest("POST", "/dies", strings.NewReader(encode(first[:6])),
					"Content-Type: "+contentType)
				if body, err := io.ReadAll(half.Body); err == nil || decode(string(body)) != first[:6] {
					l.Errorf("a backend that dies within a message gave %q and %v", body, err)
				}
				if form == "web-text" {
					expect(l, "status for bad base64", call("/echo", "not base64!").Header.Get("Grpc-Status"), "13")
				}
			})
		}
	}
}

func TestGRPCCallThatIsResetAtItsDeadlineHasExceededIt(t *testing.T) {
	inLab(t, func(l *lab) {
		l.useH2C()
		l.serve(gateway.Route{
			Name: "echo",
			Backends: to(l.startBackend("strict", func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/stream" {
					w.(http.Flusher).Flush()
				}
				time.Sleep(2 * time.Second)
				panic(http.ErrAbortHandler)
			})),
		})

		for timeout, want := range map[string]string{
			"2S":        "4",
			"1999m":     "4",
			"2001m":     "14",
			"99999999H": "14",
			"S":         "14",
			"2":         "14",
		} {
			for _, path := range []string{"/unary", "/stream"} {
				failures := l.gateway.Endpoints()[0].Failures
				got := l.send("POST", path, grpcFrame(0, "hi"), "Content-Type: application/grpc",
					"Grpc-Timeout: "+timeout)
				expect(l, path+" with "+timeout, got.Header.Get("Grpc-Status")+got.Trailer.Get("Grpc-Status"), want)
				if want == "4" {
					expect(l, "failures of the endpoint", l.gateway.Endpoints()[0].Failures, failures)
				}
			}
		}
	})
}
