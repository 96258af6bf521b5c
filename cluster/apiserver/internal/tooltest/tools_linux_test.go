package tooltest

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/podtoken"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

var charts = flag.String("charts", "",
	"a directory of Helm charts, each with its dependencies; see testdata/charts.txt")

// startCluster has three nodes. Pods with an image pretend, and the others are processes.
func startCluster(t *testing.T) (*shell, *cluster.Node) {
	s := newShell(t)
	balancer := loadbalancer.Config{
		Pool:     []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
		Announce: func(context.Context, []netip.Addr) error { return nil },
	}
	images := cluster.Addon{
		Name:     "images",
		RunImage: pretend,
		Open:     func(*cluster.Node) (cluster.Attachment, error) { return cluster.Attachment{}, nil },
	}

	nodes, err := cluster.Local(t.Context(), cluster.LocalConfig{Node: cluster.Config{
		Run:       cluster.Processes{EndWithNode: true}.Run,
		Probe:     func(context.Context, cluster.Running) error { return nil },
		Tune:      func(p *cluster.Parts) { p.PretendChecks = true },
		Resources: scheduler.Resources{"cpu": 64_000, "memory": 256 << 30, "ephemeral-storage": 1 << 40},
		Addons:    []cluster.Addon{images, podtoken.Addon(), loadbalancer.Addon(balancer)},
		Failover:  time.Minute,
	}})

	must(t, err)
	t.Cleanup(func() { nodes.Close() })

	node := nodes.Node("n1")
	server, err := apiserver.Open(apiserver.Config{
		Node:   node,
		Listen: "127.0.0.1:0",
		Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
	})

	must(t, err)
	t.Cleanup(func() { server.Close() })

	must(t, server.WaitReady(t.Context()))
	kubeconfig, err := server.Kubeconfig(t.Context(), apiserver.User{Name: "admin", Groups: []string{"system:masters"}},
		24*time.Hour)
	must(t, err)
	s.writeFile("kubeconfig", kubeconfig)
	return s, node
}

func pretend(ctx context.Context, r cluster.Running) error {
	return runner.RunContainers(ctx, r, func(ctx context.Context, c cluster.Running) error {
		c.Agent.Started(nil)
		fmt.Fprintln(c.Log, "pretending to run", c.Image)
		isInit := slices.ContainsFunc(r.Init, func(step workload.Container) bool {
			return step.Name == c.Container && !step.Sidecar
		})
		if !isInit && (cmp.Or(r.Restart, workload.Always) == workload.Always || r.Labels["run"] == "forever") {
			<-ctx.Done()
		}
		return nil
	})
}

func TestScripts(t *testing.T) {
	for _, name := range []string{"kubectl", "streams", "custom", "helm", "k9s"} {
		t.Run(name, func(t *testing.T) {
			s, _ := startCluster(t)
			s.runScript(name)
		})
	}
}

func TestSetFromGo(t *testing.T) {
	s, node := startCluster(t)
	const key, data = "default/game", `{"map":"desert"}`
	set := workload.Set{Replicas: 2, Pod: workload.Pod{Command: []string{"sleep", "3600"}, Data: []byte(data)}}
	_, err := node.Sets.Put(t.Context(), key, set)
	must(t, err)

	expectRow := func(variable string) {
		t.Helper()
		row, err := node.Sets.Get(t.Context(), key)
		got := row.Value
		if err != nil || got.Replicas != 3 || string(got.Pod.Data) != data || got.Pod.Env["A"] != variable {
			t.Errorf("the row is %+v, %v", got, err)
		}
	}

	s.check("~ kubectl get deploy game", "game 2/2 2 2")
	s.check("$ kubectl scale deploy/game --replicas=3")
	expectRow("")
	s.check("$ kubectl set env deploy/game A=1; kubectl rollout status deploy/game")
	expectRow("1")
	s.check("$ for verb in undo status history; do kubectl rollout $verb deploy/game; done", "CAUSE 2 <none> 3 <none>$")
	expectRow("")
	set.Replicas = 4
	_, err = node.Sets.Put(t.Context(), key, set)
	must(t, err)
	s.check("$ kubectl get deploy game -o 'jsonpath={.metadata.generation} {.spec.replicas}'", "^5 4$")
}

func TestPoolWithKubectl(t *testing.T) {
	s, node := startCluster(t)
	s.check("$ kubectl create deploy rooms --image=room")
	s.check("$ kubectl annotate deploy/rooms clusterparts.github.io/pool-buffer=2")

	opts := workload.TakeOptions{TTL: time.Hour, Protected: true}
	pod, err := node.Manifests.Take(t.Context(), "Deployment/default/rooms", opts)
	must(t, err)

	s.check("~ kubectl get deploy", `AGE TAKEN rooms 2/2 2 2 \S+ 1$`)
	s.check("! kubectl scale deploy/rooms --replicas=5", "pool-buffer")
	s.check("$ kubectl label pod " + pod.Name + " match=final")
	s.check("$ kubectl get pods -L match -l clusterparts.github.io/taken-from=rooms",
		`AGE TAKEN-FROM EXPIRES-IN MATCH \S+ 1/1 Running 0 \S+ rooms \d+m final$`)

	drain := "kubectl drain --pod-selector=match " + pod.Status.Node
	s.check("! "+drain+" --timeout=8s", "will retry")
	_, err = node.Pods.Update(t.Context(), pod.Key(), func(p *workload.Pod) error { p.Protected = false; return nil })
	must(t, err)
	s.check("$ "+drain, pod.Name+" evicted")
}

func TestCharts(t *testing.T) {
	if *charts == "" {
		t.Skip("it needs -charts")
	}

	found, err := filepath.Glob(filepath.Join(*charts, "*", "Chart.yaml"))
	if len(found) == 0 {
		t.Fatal("there are no charts:", err)
	}

	for _, file := range found {
		chart, err := filepath.Abs(filepath.Dir(file))
		must(t, err)
		t.Run(filepath.Base(chart), func(t *testing.T) {
			s, _ := startCluster(t)
			s.env = append(s.env, "CHART="+chart)
			s.runScript("charts")
		})
	}
}
