package main

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func wantAnswer(t *testing.T, store *raftstore.Store, method, path string, status int, prefix string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), requestTimeout)
	defer cancel()

	w := httptest.NewRecorder()
	newHandler(store).ServeHTTP(w, httptest.NewRequestWithContext(ctx, method, path, nil))
	if w.Code != status || !strings.HasPrefix(w.Body.String(), prefix) {
		t.Errorf("%s %.20s: %d %q; want %d %q", method, path, w.Code, w.Body, status, prefix)
	}
}

func TestAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		leader := c.Leader()
		wantAnswer(t, leader, "GET", "/readyz", http.StatusOK, "")
		wantAnswer(t, leader, "GET", "/queues/a", http.StatusOK, "0\n")
		wantAnswer(t, leader, "POST", "/queues/"+strings.Repeat("a", 5000), http.StatusBadRequest, "")

		var clients sync.WaitGroup
		for range 100 {
			clients.Go(func() { wantAnswer(t, c.Any(), "POST", "/queues/a", http.StatusOK, "") })
		}
		clients.Wait()
		wantAnswer(t, c.Follower(), "POST", "/queues/a", http.StatusOK, "101\n")

		// The first write gets into the leader's log. The second finds no leader.
		c.Partition([]string{leader.Stats().Name})
		wantAnswer(t, leader, "POST", "/queues/b", http.StatusGatewayTimeout, "outcome unknown")
		wantAnswer(t, leader, "POST", "/queues/a", http.StatusServiceUnavailable, "")
		wantAnswer(t, leader, "GET", "/readyz", http.StatusServiceUnavailable, "")

		c.Heal()
		c.Ready()
		wantAnswer(t, leader, "GET", "/queues/a", http.StatusOK, "101\n")
	})
}

func TestOldLeaderWritesNoReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		ctx, old := t.Context(), c.Node("n0")
		held, err := old.Campaign(ctx, "leader", nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := writeReport(ctx, old, "n0", held); err != nil {
			t.Fatal(err)
		}

		go reportWhileLeading(ctx, c.Node("n1"), "n1", slog.New(slog.DiscardHandler))
		c.Pause("n0")
		time.Sleep(15 * time.Second)
		c.Resume("n0")
		if err := writeReport(ctx, old, "n0", held); !errors.Is(err, raftstore.ErrConflict) {
			t.Errorf("the old leader's write: %v", err)
		}

		reports, err := listReports(ctx, old)
		if err != nil || len(reports) != 2 || reports[1].Leader != "n1" || reports[0].Last >= reports[1].First {
			t.Errorf("%+v, %v", reports, err)
		}
	})
}

func TestWebPagesAreRejected(t *testing.T) {
	*hosts = "proxy.example"
	defer func() { *hosts = "" }()

	server := httptest.NewServer(rejectWebPages(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})))
	defer server.Close()

	for _, row := range []struct {
		host, origin string
		want         int
	}{
		{"127.0.0.1", "", http.StatusOK},
		{"localhost", "", http.StatusOK},
		{"proxy.example", "", http.StatusOK},
		{"other.example", "http://other.example", http.StatusForbidden},
		{"127.0.0.1", "http://other.example", http.StatusForbidden},
	} {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, server.URL, nil)
		if err != nil {
			t.Fatal(err)
		}

		request.Host = row.host
		request.Header.Set("Origin", row.origin)
		response, err := server.Client().Do(request)
		if err != nil {
			t.Fatal(err)
		}

		response.Body.Close()
		if response.StatusCode != row.want {
			t.Errorf("%+v: status %d", row, response.StatusCode)
		}
	}
}
