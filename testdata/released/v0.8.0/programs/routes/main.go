// Command routes asks a node's HTTP handler, under a prefix. Members of the JSON and names of metrics may be added, but not go.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"

	"example.com/released/internal/check"
)

func members(path string, v any, into map[string]bool) {
	switch v := v.(type) {
	case map[string]any:
		for name, member := range v {
			into[path+"."+name] = true
			members(path+"."+name, member, into)
		}
	case []any:
		for _, element := range v {
			members(path+"[]", element, into)
		}
	}
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	dir := check.Must(os.MkdirTemp("", "routes"))
	defer os.RemoveAll(dir)
	node := check.Must(cluster.Open(cluster.Config{Name: "n1", Dir: dir, Run: func(ctx context.Context, r cluster.Running) error {
		_, err := r.Listen("")
		<-ctx.Done()
		return err
	}}))
	defer node.Close()
	mux := http.NewServeMux()
	mux.Handle("/cluster/", http.StripPrefix("/cluster", node.Handler()))
	server := httptest.NewServer(mux)
	ask := func(method, path string) (int, string, string) {
		resp := check.Must(http.DefaultClient.Do(check.Must(http.NewRequest(method, server.URL+"/cluster"+path, nil))))
		defer resp.Body.Close()
		return resp.StatusCode, resp.Header.Get("Content-Type"), string(check.Must(io.ReadAll(resp.Body)))
	}
	expect := func(method, path string, status int, contentType string) {
		s, t, _ := ask(method, path)
		check.That(fmt.Sprint(method, " ", path, " gives ", status), s == status && strings.HasPrefix(t, contentType), s, t)
	}
	check.Nil(node.WaitReady(ctx))
	labels := clusterparts.Labels{"app": "web"}
	check.Must(node.Services.Put(ctx, "default/web", clusterparts.Service{Selector: labels, Ports: []clusterparts.ServicePort{{Port: 80}}}))
	check.Must(node.Sets.Put(ctx, "default/web", workload.Set{Replicas: 2, Pod: workload.Pod{Labels: labels,
		Env: map[string]string{"TOKEN": "not-to-be-shown"}, Ports: []clusterparts.PodPort{{Port: 80}}}}))
	check.Must(node.Sets.Wait(ctx, "default/web"))
	expect("GET", "/", 200, "text/html")
	expect("HEAD", "/", 200, "text/html")
	expect("GET", "/state.json", 200, "application/json")
	expect("GET", "/state.json?filter=web+node=n1", 200, "application/json")
	expect("GET", "/metrics", 200, "text/plain")
	expect("GET", "/healthz", 200, "")
	expect("GET", "/readyz", 200, "")

	names := map[string]bool{}
	_, _, text := ask("GET", "/state.json")
	check.That("the state has the pods, and not their Env", strings.Contains(text, "default/web-") && !strings.Contains(text, "not-to-be-shown"), text)
	var state any
	check.Nil(json.Unmarshal([]byte(text), &state))
	members("state", state, names)
	_, _, text = ask("GET", "/metrics")
	for line := range strings.Lines(text) {
		if name, ok := strings.CutPrefix(line, "# TYPE "); ok {
			names[strings.TrimSpace(name)] = true
		}
	}
	if len(os.Args) > 1 && os.Args[1] == "names" {
		fmt.Fprintln(os.Stderr, strings.Join(slices.Sorted(maps.Keys(names)), "\n"))
		return
	}
	released := string(check.Must(os.ReadFile(os.Getenv("RELEASED") + "/programs/routes/names.txt"))) // what "routes names" has printed
	missing := slices.DeleteFunc(strings.Split(strings.TrimSpace(released), "\n"), func(name string) bool { return names[name] })
	check.That("all members and metrics are there", len(missing) == 0, missing)

	check.Must(node.Sets.Delete(ctx, "default/web"))
	check.Nil(node.Drain(ctx, "n1"))
	check.Eventually("a drained node is not ready", func() error {
		if status, _, _ := ask("GET", "/readyz"); status != 503 {
			return fmt.Errorf("the status is %d", status)
		}
		return nil
	})
	expect("GET", "/healthz", 200, "")
	node.Close()
	expect("GET", "/healthz", 503, "")
	expect("GET", "/state.json", 200, "application/json")
}
