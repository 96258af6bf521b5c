package gateway_test

import (
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestCompressesOnlyWhatMayBeCompressed(t *testing.T) {
	inLab(t, func(l *lab) {
		page := strings.Repeat("page", 256)
		addr := l.startBackend("web", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/html; charset=utf-8")
			w.Header().Set("Etag", `"1"`)
			if name, value, ok := strings.Cut(r.Header.Get("Answer"), ": "); ok {
				w.Header().Set(name, value)
			}
			io.WriteString(w, page)
		})

		with := func(name string, c gateway.Compression) gateway.Route {
			return gateway.Route{Name: name, Matches: under(name), Backends: to(addr), Compression: &c}
		}

		l.serve(with("/", gateway.Compression{}), with("/long", gateway.Compression{MinBytes: 1025}),
			with("/images", gateway.Compression{Types: []string{"Image/*"}, Level: 1}))
		for _, c := range []struct {
			path, accepts, answer string
			isCompressed          bool
		}{
			{"/", "gzip", "", true},
			{"/", "br, GZIP; q=0.5", "", true},
			{"/", "*", "", true},
			{"/", "", "", false},
			{"/", "br", "", false},
			{"/", "*, gzip;q=0", "", false},
			{"/long", "gzip", "", false},
			{"/", "gzip", "Content-Type: application/problem+json", true},
			{"/", "gzip", "Content-Type: image/png", false},
			{"/", "gzip", "Content-Type: text/event-stream", false},
			{"/", "gzip", "Content-Type: application/grpc+json", false},
			{"/", "gzip", "Content-Encoding: br", false},
			{"/", "gzip", "Content-Range: bytes 0-1023/2000", false},
			{"/", "gzip", "Cache-Control: public, no-transform", false},
			{"/", "gzip", "Content-Digest: sha-256=:AA==:", false},
			{"/images", "gzip", "Content-Type: image/bmp", true},
			{"/images", "gzip", "", false},
		} {
			got := l.get(c.path, "Accept-Encoding: "+c.accepts, "Answer: "+c.answer)
			if c.isCompressed {
				expectHeaders(l, got.Header, "Content-Encoding: gzip", `Etag: W/"1"`, "Vary: Accept-Encoding")
				got.text = string(must(io.ReadAll(must(gzip.NewReader(strings.NewReader(got.text))))))
			} else {
				expectHeaders(l, got.Header, "Content-Length: 1024", `Etag: "1"`)
			}
			expect(l, fmt.Sprint(c, " arrives whole"), got.text == page, true)
		}

		expectHeaders(l, l.get("/").Header, "Vary: Accept-Encoding")
		for range scale.ForRace(130, 2) { // more than may be compressed at once
			expectHeaders(l, l.get("/images", "Accept-Encoding: gzip", "Answer: Content-Type: image/bmp").Header,
				"Content-Encoding: gzip")
		}
	})
}

func TestCompressedStreamIsNotHeldBackNorEndedCleanlyWhenItBreaks(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{
			Name:        "r",
			Compression: &gateway.Compression{},
			Backends: to(l.startBackend("web", func(w http.ResponseWriter, _ *http.Request) {
				io.WriteString(w, "first")
				w.(http.Flusher).Flush()
				time.Sleep(time.Second)
				panic(http.ErrAbortHandler)
			})),
		})

		request, start := must(http.NewRequest("GET", "http://shop.test/", nil)), time.Now()
		request.Header.Set("Accept-Encoding", "gzip")
		response := must(l.client.Do(request))
		defer response.Body.Close()

		text, first := must(gzip.NewReader(response.Body)), make([]byte, 5)
		must(io.ReadFull(text, first))
		expect(l, "first piece", fmt.Sprint(string(first), " after ", time.Since(start)), "first after 0s")
		_, err := io.ReadAll(text)
		expect(l, "end", err, io.ErrUnexpectedEOF)
	})
}

func TestNotModifiedHasTheTagAndVaryOfItsResponse(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{
			Name:        "r",
			Compression: &gateway.Compression{},
			Backends: to(l.startBackend("web", func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Etag", `"1"`)
				http.ServeContent(w, r, "a.html", time.Time{},
					strings.NewReader(strings.Repeat("x", len(r.URL.Path)*500)))
			})),
		})

		for _, path := range []string{"/", "/long"} {
			for _, accepts := range []string{"Accept-Encoding: gzip", "Accept-Encoding: br"} {
				tag := l.get(path, accepts).Header.Get("Etag")
				again := l.get(path, accepts, "If-None-Match: "+tag)
				expect(l, "status", again.StatusCode, http.StatusNotModified)
				expectHeaders(l, again.Header, "Etag: "+tag, "Vary: Accept-Encoding")
			}
		}
	})
}
