// Node is an application that compiles since v0.4.0. Its arguments are a cluster.Config as JSON, the address of
// its API, and the directory of its certificates or "". With the arguments "pod" and a file it is a pod, which notes
// its start there.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

func main() {
	if os.Args[1] == "pod" {
		runPod(os.Args[2])
	}

	cfg := cluster.Config{Run: cluster.Processes{}.Run, Logger: slog.Default()}
	must(0, json.Unmarshal([]byte(os.Args[1]), &cfg))
	if dir := os.Args[3]; dir != "" {
		cfg.TLS = must(raftstore.LoadTLS(dir+"/"+cfg.Name+".crt", dir+"/"+cfg.Name+".key", dir+"/ca.crt", nil))
	}

	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	node := must(cluster.Open(cfg))
	must(0, node.WaitReady(running))
	go http.Serve(must(net.Listen("tcp", os.Args[2])), api{node})
	<-running.Done()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	must(0, node.Shutdown(ctx))
}

func runPod(starts string) {
	self := fmt.Sprintln(os.Getenv("NODE_NAME"), os.Getenv("POD_NAME"), os.Getpid())
	must(must(os.OpenFile(starts, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)).WriteString(self))
	for l := must(net.Listen("tcp", net.JoinHostPort(os.Getenv("POD_IP"), os.Getenv("PORT")))); ; {
		c := must(l.Accept())
		fmt.Print("a request for ", self) // its output has to outlive the node too
		fmt.Fprint(c, self)
		c.Close()
	}
}

type api struct{ node *cluster.Node }

func (a api) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	result, err := calls[r.URL.Path[1:]](r.Context(), a.node, r.URL.RawQuery)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	fmt.Fprint(w, result)
}

var calls = map[string]func(ctx context.Context, n *cluster.Node, arg string) (any, error){
	"name":   func(_ context.Context, n *cluster.Node, _ string) (any, error) { return n.Name(), nil },
	"voters": func(_ context.Context, n *cluster.Node, _ string) (any, error) { return n.Store.Stats().Voters, nil },
	"put": func(ctx context.Context, n *cluster.Node, key string) (any, error) {
		return n.Store.Put(ctx, "/load/"+key, []byte(key))
	},
	"values": listValues, "scale": scaleSet, "request": askService, "token": createToken,
}

func listValues(ctx context.Context, n *cluster.Node, _ string) (any, error) {
	var lines []byte
	for kv, err := range n.Store.Range(ctx, raftstore.Range{Prefix: "/load/"}) {
		if err != nil {
			return nil, err
		}
		lines = fmt.Appendf(lines, "%s\n", kv.Value)
	}
	return string(lines), nil
}

func scaleSet(ctx context.Context, n *cluster.Node, replicas string) (any, error) {
	web, dir := clusterparts.Labels{"app": "web"}, must(os.Getwd())
	pod := workload.Pod{
		Labels:  web,
		Command: []string{dir + "/pod", "pod", dir + "/starts"},
		Ports:   []clusterparts.PodPort{{Name: "http", Port: 8000}},
	}

	must(n.Sets.Put(ctx, "default/web", workload.Set{Replicas: must(strconv.Atoi(replicas)), Pod: pod}))
	must(n.Sets.Wait(ctx, "default/web"))
	must(n.Services.Put(ctx, "default/web", clusterparts.Service{
		Selector: web,
		Ports:    []clusterparts.ServicePort{{Name: "http", Port: 8000}},
	}))
	return "", n.WaitRevision(ctx, n.Store.Revision())
}

func askService(ctx context.Context, n *cluster.Node, _ string) (any, error) {
	c, err := n.Dialer.DialContext(ctx, "tcp", "web.default:http")
	if err != nil {
		return nil, err
	}
	defer c.Close()
	answer, err := io.ReadAll(c)
	return string(answer), err
}

func createToken(ctx context.Context, n *cluster.Node, role string) (any, error) {
	return n.Credentials.CreateToken(ctx, cluster.TokenOptions{Role: state.Role(role)})
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
