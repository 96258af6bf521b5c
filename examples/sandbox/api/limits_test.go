package api_test

import (
	"fmt"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/examples/sandbox/api"
)

func TestDefaultLimitsLetAProjectBeUploaded(t *testing.T) {
	skipIfShort(t)

	withService(t, func(f *fixture) {
		f.alice.do("PUT sandboxes/a", fromPool)

		var uploads sync.WaitGroup
		for i := range 50 {
			uploads.Go(func() {
				for j := range 20 {
					f.alice.do(fmt.Sprintf("PUT sandboxes/a/files/%d/%d", i, j), "text")
				}
			})
		}
		uploads.Wait()
	})
}

func TestManySandboxesAreCreatedAtOnce(t *testing.T) {
	withWorkers(t, 2, func(f *fixture) {
		pool := smallPool
		pool.Buffer = 20
		f.check(f.service.SetPool(f.Context(), "shell", "shell:1", pool))
		f.check(f.service.SetQuota(f.Context(), "alice", api.Quota{Sandboxes: 60}))
		f.nodes.SetLatency("w1", 5*time.Millisecond)
		time.Sleep(time.Second)

		var requests sync.WaitGroup
		for i := range 60 {
			requests.Go(func() { f.alice.do(fmt.Sprint("PUT sandboxes/s", i), fromPool) })
		}
		requests.Wait()

		f.expectPods(60)
	})
}

func TestRateIsLimitedForEachKey(t *testing.T) {
	withService(t, func(f *fixture) {
		f.alice.do("GET pools", "")
		f.check(f.service.SetQuota(f.Context(), "alice", api.Quota{Rate: 1}))
		for range 10 {
			client{f, "alice.wrong"}.expect("GET pools", "", 401, "") // costs Alice nothing
			f.alice.do("GET pools", "")
		}

		r, w := httptest.NewRequest("GET", "/v1/pools", nil), httptest.NewRecorder()
		r.Header.Set("Authorization", "Bearer "+f.alice.token)
		f.handler.ServeHTTP(w, r)
		if w.Code != 429 || w.Header().Get("Retry-After") != "1" {
			f.Errorf("got %d with %v", w.Code, w.Header())
		}

		f.bob.do("GET pools", "")
		time.Sleep(time.Second)
		f.alice.do("GET pools", "")
	})
}

func TestOpenRequestsAreLimitedForEachKey(t *testing.T) {
	withService(t, func(f *fixture) {
		f.check(f.service.SetQuota(f.Context(), "alice", api.Quota{Sandboxes: 1, Requests: 1}))
		f.alice.do("PUT sandboxes/a", fromPool)

		go f.alice.do("POST sandboxes/a/run", `{"args": ["sleep", "2"]}`)
		time.Sleep(time.Second)
		f.alice.expect("GET pools", "", 429, "1 open")
		f.bob.do("GET pools", "")

		time.Sleep(2 * time.Second)
		f.alice.do("GET pools", "")
	})
}
