package api_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/examples/sandbox/api"
	"github.com/clusterparts/clusterparts/internal/retry"
)

func TestVariablesAndLabels(t *testing.T) {
	withService(t, func(f *fixture) {
		c := f.alice
		c.do("PUT sandboxes/a", `{"pool": "shell", "env": {"A": "box", "B": "box"}, "labels": {"task": "a b"}}`)
		c.expect("POST sandboxes/a/run", `{"args": ["env"], "env": {"B": "own"}}`, 200, `A=box\nB=own`)
		c.expect("PUT sandboxes/a", fromPool, 409, "other options")

		c.expect("GET sandboxes?label=task=a+b&label=task", "", 200, `"labels":{"task":"a b"}`)
		c.expect("GET sandboxes?label=task=a", "", 200, "[]")

		c.expect("PUT sandboxes/b", `{"pool": "shell", "env": {"A=": ""}}`, 400, "env")
		c.expect("PUT sandboxes/b", fmt.Sprintf(`{"pool": "shell", "labels": {"a": "%40000s"}}`, ""), 400, "labels")
	})
}

func TestInputAndSeparateStreams(t *testing.T) {
	withService(t, func(f *fixture) {
		const cat = "sandboxes/a/commands/cat"

		c := f.alice
		c.do("PUT sandboxes/a", fromPool)
		c.do("PUT "+cat, `{"args": ["cat"], "openStdin": true}`)
		c.expect("PUT "+cat+"/size", `{"rows": 1, "columns": 2}`, 400, "")
		c.do("POST "+cat+"/input?end", "..abc")
		c.expect("GET "+cat+"/events", "", 200, `{"code":0`) // an offset must lie in what has been written
		c.expect("GET "+cat+"/events?offset=2", "", 200, `{"next":5,"stdout":"YWJj"}`+"\n"+`{"code":0`)
		c.expect("POST "+cat+"/input", "more", 409, "")

		c.do("PUT sandboxes/a/commands/mixed", `{"args": ["mixed"]}`)
		c.expect("GET sandboxes/a/commands/mixed/events", "", 200, `"stderr":"eHh4`)

		got := decode[api.Result](c.do("POST sandboxes/a/run", `{"args": ["mixed"]}`))
		if !got.Truncated || got.StdoutTail != "" || !strings.Contains(got.StderrTail, "xlast") {
			f.Errorf("got %.20v", got)
		}
	})
}

// flushWatcher tells when the response's headers have been sent.
type flushWatcher struct {
	recorder
	flushed func()
}

func (w flushWatcher) Flush() { w.flushed() }

func TestStreamsSendTheirHeadersWhileTheCommandIsSilent(t *testing.T) {
	withService(t, func(f *fixture) {
		c := f.alice
		c.do("PUT sandboxes/a", fromPool)
		c.do("PUT sandboxes/a/commands/cat", `{"args": ["cat"], "openStdin": true}`)

		kinds := map[string]string{"output": "application/octet-stream", "events": "application/x-ndjson"}
		for route, kind := range kinds {
			ctx, cancel := context.WithTimeout(f.Context(), 5*time.Second)
			r := httptest.NewRequestWithContext(ctx, http.MethodGet, "/v1/sandboxes/a/commands/cat/"+route, nil)
			r.Header.Set("Authorization", "Bearer "+c.token)

			w, got := recorder{httptest.NewRecorder()}, ""
			note := sync.OnceFunc(func() {
				got = fmt.Sprint(w.Code, " ", w.Header().Get("Content-Type"), " ", ctx.Err())
				cancel()
			})
			_ = retry.CatchPanic(func() error { // the handler aborts the response of a client that has gone
				c.handler.ServeHTTP(flushWatcher{w, note}, r)
				return nil
			})

			if want := "200 " + kind + " <nil>"; got != want {
				f.Errorf("%s begins with %q; want %q", route, got, want)
			}
			c.expect("GET sandboxes/a/commands/missing/"+route, "", 404, "no such command")
		}
	})
}

func TestSmallFileCalls(t *testing.T) {
	withService(t, func(f *fixture) {
		c := f.alice
		c.do("PUT sandboxes/a", fromPool)
		c.do("POST sandboxes/a/directories/d/e", "")
		c.expect("PUT sandboxes/a/files/f?mode=4755", "", 400, "mode")
		c.do("PUT sandboxes/a/files/f?mode=750", "text")
		c.do("POST sandboxes/a/move/f", `{"to": "/d/e/g"}`)

		c.expect("GET sandboxes/a/stat/f", "", 404, "")
		c.expect("GET sandboxes/a/stat/d", "", 200, `"type":"directory"`)
		c.expect("GET sandboxes/a/list/d?depth=2", "", 200, `"name":"e/g","type":"file","size":4,"mode":"750"`)

		c.do("DELETE sandboxes/a/files/d/e", "")
		c.expect("GET sandboxes/a/list/d", "", 200, "[]")
	})
}

func TestWatchEndsWithWhatHasHappened(t *testing.T) {
	withService(t, func(f *fixture) {
		f.alice.do("PUT sandboxes/a", `{"pool": "shell", "ttl": 5}`)
		time.AfterFunc(time.Second, func() { f.alice.do("PUT sandboxes/a/files/new", "") })

		r, w := httptest.NewRequest("GET", "/v1/sandboxes/a/watch/", nil), recorder{httptest.NewRecorder()}
		r.Header.Set("Authorization", "Bearer "+f.alice.token)
		defer func() {
			end, lines := recover(), w.Body.String()
			isWhole := strings.Contains(lines, `"new"`) && strings.Contains(lines, "expired")
			if end != any(http.ErrAbortHandler) || !isWhole {
				f.Errorf("got %s and then %v", lines, end)
			}
		}()

		f.handler.ServeHTTP(w, r)
	})
}

func TestOddRequestsGetNoRedirectAndNoPlainText(t *testing.T) {
	withService(t, func(f *fixture) {
		c := f.alice
		c.do("PUT sandboxes/a", fromPool)
		c.do("PUT sandboxes/a/files//app/./.x%25", "text")
		c.expect("GET sandboxes/a/list/app/.", "", 200, `"name":".x%"`)
		c.expect("DELETE sandboxes/a/files/..", "", 400, "path")

		c.expect("GET nothing", "", 404, `{"error"`)
		c.expect("POST sandboxes/a", "", 405, `{"error"`)
		c.expect("PUT sandboxes/a/expiry", `{"ttl": "1h"}`, 400, "ttl: cannot take this string")
	})
}
