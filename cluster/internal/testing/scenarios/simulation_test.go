package scenarios

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const failover = 5 * time.Second // that of Local

// simulation is a cluster in virtual time, which knows every run of a pod.
type simulation struct {
	*cluster.LocalCluster
	t   *testing.T
	ctx context.Context

	ignoreCloseError bool

	mu      sync.Mutex
	running map[*cluster.Running]bool
	starts  map[string]int // by pod
	overlap []string       // pods with AtMostOne that ran twice at once
}

// simulate runs a test in a bubble. Pods call cfg.Node.Run, which defaults to servePodName.
func simulate(t *testing.T, cfg cluster.LocalConfig, test func(*simulation)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 48*time.Hour)
		defer cancel()

		s := &simulation{t: t, ctx: ctx, running: map[*cluster.Running]bool{}, starts: map[string]int{}}
		run := cfg.Node.Run
		if run == nil {
			run = servePodName
		}

		cfg.InMemory, cfg.Node.Run = true, s.recordRuns(run)
		if os.Getenv("CLUSTERPARTS_LOG") != "" {
			cfg.Node.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
		}

		var err error
		s.LocalCluster, err = cluster.Local(ctx, cfg)
		if err != nil {
			t.Fatal(err)
		}

		defer func() {
			if nodes := s.Nodes(); t.Failed() && len(nodes) > 0 {
				events := nodes[0].Events()
				for _, e := range events[max(len(events)-60, 0):] {
					t.Log(e.Time.Format("15:04:05.000"), e.Object, e.Reason, e.Message)
				}
			}

			if err := s.Close(); err != nil && !s.ignoreCloseError {
				t.Error(err)
			}

			if len(s.overlap) > 0 {
				t.Errorf("two copies at once: %v", s.overlap)
			}

			time.Sleep(time.Minute) // the timers of raft and memberlist run out
		}()

		test(s)
	})
}

func (s *simulation) recordRuns(
	run func(context.Context, cluster.Running) error,
) func(context.Context, cluster.Running) error {
	return func(ctx context.Context, r cluster.Running) error {
		if ctx.Err() != nil {
			return run(ctx, r)
		}

		s.mu.Lock()
		for other := range s.running {
			if r.AtMostOne && other.Key() == r.Key() {
				s.overlap = append(s.overlap, fmt.Sprintf("%s on %s and %s", r.Key(), other.Status.Node, r.Status.Node))
			}
		}

		s.running[&r] = true
		s.starts[r.Key()]++
		s.mu.Unlock()

		defer func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			delete(s.running, &r)
		}()

		return run(ctx, r)
	}
}

// servePodName answers each connection with the pod's name. A pod without ports just waits.
func servePodName(ctx context.Context, r cluster.Running) error {
	if len(r.Ports) == 0 || ctx.Err() != nil {
		<-ctx.Done()
		return nil
	}

	l, err := r.Listen("")
	for err == nil {
		var c io.WriteCloser
		c, err = l.Accept()
		if err == nil {
			fmt.Fprint(c, r.Name)
			c.Close()
		}
	}

	return err
}

var httpPort = []clusterparts.PodPort{{Name: "http", Port: 8080}}

func webSet(replicas int, version string) workload.Set {
	return workload.Set{
		Replicas: replicas,
		Pod:      workload.Pod{Labels: clusterparts.Labels{"app": "web"}, Image: version, Ports: httpPort},
	}
}

func webService() clusterparts.Service {
	return clusterparts.Service{
		Selector: clusterparts.Labels{"app": "web"},
		Ports:    []clusterparts.ServicePort{{Name: "http", Port: 8080}},
	}
}

// must is not inlined, since each of its thousand calls would compile a closure of its own.
//
//go:noinline
func must[T any](v T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		check(t, err)
		return v
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runs returns the calls of Run that have not returned.
func (s *simulation) runs() (all []cluster.Running) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for r := range s.running {
		all = append(all, *r)
	}
	slices.SortFunc(all, func(a, b cluster.Running) int { return strings.Compare(a.Key(), b.Key()) })
	return all
}

func (s *simulation) runsByNode() map[string]int {
	on := map[string]int{}
	for _, r := range s.runs() {
		on[r.Status.Node]++
	}
	return on
}

func (s *simulation) startsByPod() map[string]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.starts)
}

// otherThan returns a running node that is none of the named ones.
func (s *simulation) otherThan(names ...string) *cluster.Node {
	return s.Nodes()[slices.IndexFunc(s.Nodes(), func(n *cluster.Node) bool {
		return !slices.Contains(names, n.Name())
	})]
}

// within fails the test unless holds becomes true within the limit, and returns how long that took.
func (s *simulation) within(limit time.Duration, what string, holds func() bool) time.Duration {
	s.t.Helper()
	for began := time.Now(); ; time.Sleep(max(limit/500, time.Millisecond)) {
		synctest.Wait()
		if holds() {
			return time.Since(began)
		}
		if time.Since(began) > limit {
			s.t.Fatalf("not within %v: %s; running: %v", limit, what, s.runsByNode())
		}
	}
}

// rollOut puts a set and waits until it is complete.
func (s *simulation) rollOut(n *cluster.Node, key string, set workload.Set) workload.Status {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, 5*time.Minute)
	defer cancel()
	must(n.Sets.Put(ctx, key, set))(s.t)
	return must(n.Sets.Wait(ctx, key))(s.t)
}

func (s *simulation) pod(n *cluster.Node, key string) workload.Pod {
	row, _ := n.Pods.Get(s.ctx, key)
	return row.Value
}

func (s *simulation) countPods(n *cluster.Node) (count int) {
	for _, err := range n.Pods.All(s.ctx) {
		check(s.t, err)
		count++
	}
	return count
}

func (s *simulation) nodeStatus(n *cluster.Node, name string) cluster.NodeStatus {
	row, _ := n.Nodes.Get(s.ctx, name)
	return row.Value.Status
}

// fetchName returns the name of the pod that answers at an address.
func fetchName(ctx context.Context, from interface {
	DialContext(context.Context, string, string) (net.Conn, error)
}, address string,
) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	c, err := from.DialContext(ctx, "tcp", address)
	if err != nil {
		return "", err
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(5 * time.Second))
	name, err := io.ReadAll(c)
	if err == nil && len(name) == 0 {
		err = io.ErrUnexpectedEOF
	}

	return string(name), err
}

// stopAfter returns a Run that needs so long to stop, unless it is killed.
func stopAfter(d time.Duration) func(context.Context, cluster.Running) error {
	return func(ctx context.Context, r cluster.Running) error {
		<-ctx.Done()
		select {
		case <-r.Kill:
		case <-time.After(d):
		}
		return nil
	}
}
