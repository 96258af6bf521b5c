package cluster_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// A cluster of one node, whose pods are HTTP servers in this program, behind a name.
func Example() {
	serve := func(_ context.Context, r cluster.Running) error {
		l, err := r.Listen("http")
		if err != nil {
			return err
		}
		return http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintln(w, r.Env["GREETING"])
		}))
	}

	ctx := context.Background()
	dir, _ := os.MkdirTemp("", "example")
	defer os.RemoveAll(dir)

	node, err := cluster.Open(cluster.Config{Name: "n1", Dir: dir, Run: serve})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	app := clusterparts.Labels{"app": "web"}
	pod := workload.Pod{
		Labels: app,
		Env:    map[string]string{"GREETING": "hello"},
		Ports:  []clusterparts.PodPort{{Name: "http", Port: 8080}},
	}

	node.Sets.Put(ctx, "default/web", workload.Set{Replicas: 3, Pod: pod})
	status, _ := node.Sets.Wait(ctx, "default/web")
	rev, _ := node.Services.Put(ctx, "default/web", clusterparts.Service{
		Selector: app,
		Ports:    []clusterparts.ServicePort{{Port: 8080}},
	})
	node.WaitRevision(ctx, rev)

	client := http.Client{Transport: &http.Transport{DialContext: node.Dialer.DialContext, DisableKeepAlives: true}}
	response, err := client.Get("http://web.default:8080/")
	if err != nil {
		log.Fatal(err)
	}
	defer response.Body.Close()
	fmt.Println(status.Available, "pods")
	io.Copy(os.Stdout, response.Body)
	// Output:
	// 3 pods
	// hello
}

func ExampleNode_Drain() {
	ctx := context.Background()
	idle := func(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil }

	c, err := cluster.Local(ctx, cluster.LocalConfig{Nodes: 2, InMemory: true, Node: cluster.Config{Run: idle}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	node := c.Node("n1")
	node.Sets.Put(ctx, "default/worker", workload.Set{Replicas: 4})
	node.Sets.Wait(ctx, "default/worker")
	fmt.Println(node.Drain(ctx, "n1"), node.Stats().LocalPods)
	// Output: <nil> 0
}

// A node that only runs jobs needs neither services nor policy.
func ExampleParts() {
	ctx := context.Background()
	dir, _ := os.MkdirTemp("", "example")
	defer os.RemoveAll(dir)

	node, err := cluster.Open(cluster.Config{
		Name: "n1", Dir: dir,
		Run:  func(_ context.Context, r cluster.Running) error { fmt.Println("task", r.Origin.Index); return nil },
		Tune: func(p *cluster.Parts) { p.Endpoints, p.Policy, p.Store.Quota = nil, nil, 1<<30 },
	})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	node.Sets.Put(ctx, "default/tasks", workload.Set{Kind: workload.Job, Completions: 2, Indexed: true})
	status, err := node.Sets.Wait(ctx, "default/tasks")
	fmt.Println(status.State, err, node.DNS == nil)
	// Output:
	// task 0
	// task 1
	// Complete <nil> true
}

// A server takes a worker, which runs the pod. Each would be a program on a machine of its own.
func Example_workers() {
	ctx := context.Background()
	dir, _ := os.MkdirTemp("", "example")
	defer os.RemoveAll(dir)

	server, err := cluster.Open(cluster.Config{Name: "n1", Dir: dir + "/n1", Token: cluster.NewCluster})
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()

	token, err := server.Credentials.CreateToken(ctx, cluster.TokenOptions{Role: cluster.WorkerRole})
	if err != nil {
		log.Fatal(err)
	}

	run := func(_ context.Context, r cluster.Running) error {
		fmt.Println("it runs on", r.Status.Node)
		return nil
	}

	worker, err := cluster.Open(cluster.Config{
		Name:  "w1",
		Dir:   dir + "/w1",
		Join:  []string{server.Addr().String()},
		Token: token,
		Run:   run,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer worker.Close()

	if _, err = server.Sets.Put(ctx, "default/hello", workload.Set{Kind: workload.Job}); err == nil {
		_, err = server.Sets.Wait(ctx, "default/hello")
	}
	fmt.Println(err)
	// Output:
	// it runs on w1
	// <nil>
}
