package main

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestTaskKeepsItsPlaceUnlessItGrows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{store: raftstoretest.New(t, 1).Leader()}
		n.tasks = newTable[Task](n, "/tasks/")

		put := func(task Task) Task {
			if _, err := n.putTask(t.Context(), task); err != nil {
				t.Fatal(err)
			}

			row, err := n.tasks.Get(t.Context(), task.Key())
			if err != nil {
				t.Fatal(err)
			}
			return row.Value
		}

		addr := netip.MustParseAddr("10.244.1.2")
		put(Task{Name: "web", CPU: 500, Node: "n1", Addr: addr})

		if got := put(Task{Name: "web", CPU: 400}); got.CPU != 400 || got.Node != "n1" || got.Addr != addr {
			t.Errorf("with less CPU: %+v", got)
		}
		if got := put(Task{Name: "web", CPU: 600}); got.CPU != 600 || got.Node != "" || got.Addr.IsValid() {
			t.Errorf("with more CPU: %+v", got)
		}
	})
}

func TestWebPagesAreRejected(t *testing.T) {
	n := &node{settings: settings{hosts: []string{"proxy.example"}}}
	server := httptest.NewServer(n.rejectWebPages(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})))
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
