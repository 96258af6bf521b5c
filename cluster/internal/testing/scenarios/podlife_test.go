package scenarios

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// onOneNode simulates a cluster of one node.
func onOneNode(t *testing.T, cfg cluster.Config, test func(*simulation, *cluster.Node)) {
	t.Helper()
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cfg}, func(s *simulation) { test(s, s.Node("n1")) })
}

// journal collects what pods say, with the virtual time.
type journal struct {
	mu    sync.Mutex
	began time.Time
	lines []string
}

func (j *journal) note(what string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.began.IsZero() {
		j.began = time.Now()
	}
	j.lines = append(j.lines, fmt.Sprint(what, "@", time.Since(j.began).Round(10*time.Millisecond)))
}

func (j *journal) String() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return strings.Join(j.lines, " ")
}

type exitCode int

func (c exitCode) Error() string { return fmt.Sprint("exit ", int(c)) }
func (c exitCode) ExitCode() int { return int(c) }

func TestRestartPoliciesAndExitStatus(t *testing.T) {
	scale.Gate(t)

	var flaky atomic.Int32
	var crashes journal
	run := cluster.Goroutines{
		"ok":    func(context.Context, cluster.Running) error { return nil },
		"fail":  func(context.Context, cluster.Running) error { return fmt.Errorf("wrapped: %w", exitCode(3)) },
		"panic": func(context.Context, cluster.Running) error { panic("at the disco \xff") },
		"crash": func(context.Context, cluster.Running) error { crashes.note(""); return nil },
		"flaky": func(context.Context, cluster.Running) error {
			if flaky.Add(1) < 3 {
				return errors.New("not yet")
			}
			return nil
		},
	}

	onOneNode(t, cluster.Config{Run: run.Run}, func(s *simulation, n *cluster.Node) {
		cases := []struct {
			command string
			restart workload.Restart
			want    string
		}{
			{"ok", workload.Never, "Succeeded 0 0 success"},
			{"fail", workload.Never, "Failed 0 3 wrapped: exit 3"},
			{"panic", workload.Never, "Failed 0 1 panic: at the disco ?"},
			{"missing", workload.Never, `Failed 0 1 cluster: this program has no function "missing"`},
			{"flaky", workload.OnFailure, "Succeeded 2 0 success"},
			{"crash", "", "Running 5 0 success"},
		}

		for _, c := range cases {
			must(n.Pods.Put(s.ctx, "default/"+c.command, workload.Pod{
				Command: []string{c.command},
				Restart: c.restart,
			}))(t)
		}

		time.Sleep(3 * time.Second)
		for _, c := range cases {
			status := s.pod(n, "default/"+c.command).Status
			got := fmt.Sprint(status.Phase, " ", status.Restarts, " ", status.Exit.Code, " ", status.Exit.Message)
			if !strings.HasPrefix(got, c.want) || status.Ready {
				t.Errorf("%s: %s", c.command, got)
			}
		}

		log := must(n.Logs(s.ctx, "default/panic", cluster.LogOptions{}))(t)
		if text := must(io.ReadAll(log))(t); log.Close() != nil || !strings.Contains(string(text), "podlife_test.go") {
			t.Errorf("the log has no stack: %q", text)
		}
		if got := crashes.String(); got != "@0s @100ms @300ms @700ms @1.5s" {
			t.Errorf("restarts: %s", got)
		}

		check(t, n.Close())
		n = s.restart("n1")
		time.Sleep(time.Second)
		if s.startsByPod()["default/ok"] != 1 {
			t.Error("a finished pod has run again")
		}

		must(n.Pods.Delete(s.ctx, "default/ok"))(t)
		must(n.Pods.Put(s.ctx, "default/fail", workload.Pod{Command: []string{"ok"}, Restart: workload.Never}))(t)
		s.within(failover, "a changed pod runs again", func() bool {
			return s.pod(n, "default/fail").Status.Phase == workload.Succeeded
		})

		if s.countPods(n) != 5 {
			t.Error("a finished pod is not deleted")
		}
	})
}

func TestStopGivesGraceAndThenKills(t *testing.T) {
	scale.Gate(t)

	var log journal
	var dir atomic.Value
	run := func(ctx context.Context, r cluster.Running) error {
		dir.Store(r.Dir)
		<-ctx.Done()
		log.note("term")
		<-r.Kill
		log.note("kill")
		return nil
	}

	onOneNode(t, cluster.Config{Run: run}, func(s *simulation, n *cluster.Node) {
		pod := workload.Pod{Grace: 7 * time.Second, StopDelay: 2 * time.Second}
		must(n.Pods.Put(s.ctx, "default/p", pod))(t)
		s.within(time.Second, "it is ready", func() bool { return s.pod(n, "default/p").Status.Ready })
		pod.Labels = clusterparts.Labels{"a": "b"}
		must(n.Pods.Put(s.ctx, "default/p", pod))(t)
		time.Sleep(time.Minute)
		must(os.Stat(dir.Load().(string)))(t)
		log.note("delete")
		must(n.Pods.Delete(s.ctx, "default/p"))(t)
		if _, err := n.Pods.Put(s.ctx, "default/p", pod); !errors.Is(err, raftstore.ErrConflict) {
			t.Errorf("putting a pod that is being deleted: %v", err)
		}

		s.within(time.Minute, "it is gone", func() bool { return s.countPods(n) == 0 })
		if _, err := os.Stat(dir.Load().(string)); log.String() != "delete@0s term@2s kill@9s" || err == nil {
			t.Errorf("%s; its directory: %v", &log, err)
		}
	})
}

func TestProbes(t *testing.T) {
	scale.Gate(t)

	var started, ready, alive atomic.Bool
	run := func(ctx context.Context, r cluster.Running) error {
		l, err := r.Listen("http")
		if err != nil {
			return err
		}
		return http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !map[string]*atomic.Bool{"/started": &started, "/ready": &ready, "/alive": &alive}[r.URL.Path].Load() {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}))
	}

	onOneNode(t, cluster.Config{Run: run, Probe: runner.ProbeHTTP("/ready")}, func(s *simulation, n *cluster.Node) {
		must(n.Pods.Put(s.ctx, "default/p", workload.Pod{
			Ports:     httpPort,
			Startup:   &workload.Probe{HTTP: "/started", Failures: 6},
			Readiness: &workload.Probe{Period: time.Second, Failures: 2},
			Liveness:  &workload.Probe{HTTP: "/alive", Port: "8080"},
		}))(t)

		after := func(d time.Duration, wantReady bool, restarts int, message string) {
			t.Helper()
			time.Sleep(d)
			got := s.pod(n, "default/p").Status
			if got.Ready != wantReady || got.Restarts != restarts || !strings.Contains(got.Message, message) {
				t.Fatalf("%+v", got)
			}
		}

		ready.Store(true)
		after(59*time.Second, false, 0, "") // neither ready nor killed while it starts
		after(11*time.Second, false, 1, "Startup probe")
		started.Store(true)
		alive.Store(true)
		after(2*time.Second, true, 1, "")
		ready.Store(false)
		after(990*time.Millisecond, true, 1, "")
		after(1100*time.Millisecond, false, 1, "503")
		ready.Store(true)
		after(1100*time.Millisecond, true, 1, "")
		alive.Store(false)
		after(19*time.Second, true, 1, "")
		after(12*time.Second, true, 2, "")

		exit := s.pod(n, "default/p").Status.Exit
		if !strings.Contains(exit.Message, "Liveness probe") || exit.Code == 0 {
			t.Errorf("%+v", exit)
		}
	})
}

func TestPodSeesNoProbeOnItsOwnListener(t *testing.T) {
	var accepted atomic.Int32
	run := func(ctx context.Context, r cluster.Running) error {
		retry.Sleep(ctx, time.Second)
		l, err := r.Listen("")
		for ; err == nil; accepted.Add(1) {
			_, err = l.Accept()
		}
		return err
	}

	onOneNode(t, cluster.Config{Run: run}, func(s *simulation, n *cluster.Node) {
		began := time.Now()
		s.rollOut(n, "default/web", webSet(1, "1"))
		took := time.Since(began)
		time.Sleep(time.Minute)
		if accepted.Load() > 0 || took < time.Second || took > 1020*time.Millisecond {
			t.Errorf("ready after %v, with %d connections", took, accepted.Load())
		}
	})
}

// A node that hears late must have judged a pod's address before the pod sends, and must have let go of it before the
// next pod has it.
func TestPodsStartWhenAllNodesKnowThem(t *testing.T) {
	scale.Gate(t)

	var s *simulation
	var checked atomic.Int32
	run := func(ctx context.Context, r cluster.Running) error {
		if r.Labels["role"] == "" || ctx.Err() != nil {
			return servePodName(ctx, r)
		}

		server := s.runs()[slices.IndexFunc(s.runs(), func(r cluster.Running) bool { return r.Labels["app"] == "web" })]
		for _, n := range s.Nodes() {
			err := n.Policy.Admit(ctx, r.Addr(""), server.Addr(""), clusterparts.TCP)
			if (err == nil) != (r.Labels["role"] == "friend") {
				t.Errorf("%s says of the %s: %v", n.Name(), r.Labels["role"], err)
			}
		}

		_, err := fetchName(ctx, r.Network, "web.default:http")
		_, denied := errors.AsType[*netpolicy.DeniedError](err)
		if denied != (r.Labels["role"] == "stranger") || !denied && err != nil {
			t.Errorf("the %s: %v", r.Labels["role"], err)
		}

		checked.Add(1)
		return nil
	}

	// With a shorter Failover, the slow node would now and then count as lagging, and not be waited for.
	cfg := cluster.LocalConfig{
		Nodes: 5,
		Node:  cluster.Config{Run: run, Failover: 30 * time.Second, PodNetwork: cluster.PodNetwork{NodeBits: 3}},
	}
	cfg.Configure = func(c *cluster.Config) {
		if c.Name != "n4" {
			c.Run = nil
		}
	}

	simulate(t, cfg, func(sim *simulation) {
		s = sim
		n := s.Node("n1")
		s.rollOut(n, "default/web", webSet(1, "1"))
		must(n.Services.Put(s.ctx, "default/web", webService()))(t)
		must(n.Policies.Put(s.ctx, "default/web", netpolicy.NetworkPolicy{
			PodSelector: must(clusterparts.ParseSelector("app=web"))(t),
			Ingress: []netpolicy.Rule{{Peers: []netpolicy.Peer{{
				Namespaces: must(clusterparts.ParseSelector(clusterparts.LabelNamespaceName + "=guests"))(t),
				Pods:       must(clusterparts.ParseSelector("role=friend"))(t),
			}}}},
		}))(t)

		s.SetLatency("n5", 300*time.Millisecond)
		for i := range 40 {
			pod := workload.Pod{
				Labels:  clusterparts.Labels{"role": []string{"friend", "stranger", "stranger"}[i%3]},
				Ports:   httpPort,
				Restart: workload.Never,
			}
			must(n.Pods.Put(s.ctx, fmt.Sprint("guests/p", i), pod))(t)
		}

		s.within(5*time.Minute, "all have connected", func() bool { return checked.Load() == 40 })
	})
}

func TestOneStuckNodeDoesNotHoldUpAllPods(t *testing.T) {
	scale.Gate(t)

	var stuck atomic.Bool
	cfg := cluster.LocalConfig{
		Nodes: 4,
		Node:  cluster.Config{PodNetwork: cluster.PodNetwork{NodeBits: 3}},
		Configure: func(c *cluster.Config) {
			if c.Name != "n1" {
				c.Run = nil
			}

			c.Tune = func(p *cluster.Parts) {
				p.WaitRevision = func(ctx context.Context, _ uint64) error {
					for c.Name == "n4" && stuck.Load() && retry.Sleep(ctx, 100*time.Millisecond) {
					}
					return ctx.Err()
				}
			}
		},
	}

	simulate(t, cfg, func(s *simulation) {
		n := s.Node("n1")
		stuck.Store(true)
		s.rollOut(n, "default/a", workload.Set{Replicas: 4})
		began := time.Now()
		s.rollOut(n, "default/b", workload.Set{Replicas: 1})

		took, lagging := time.Since(began), s.Node(n.Leader()).Stats().Lagging
		if took > 100*time.Millisecond || lagging != 1 {
			t.Errorf("the second pod took %v; %d nodes lag", took, lagging)
		}

		// But an address is not given again while that node takes it for another pod.
		must(n.Sets.Delete(s.ctx, "default/a"))(t)
		must(n.Sets.Put(s.ctx, "default/c", workload.Set{Replicas: 1}))(t)
		time.Sleep(time.Minute)
		if len(s.runs()) != 1 {
			t.Errorf("%d pods run", len(s.runs()))
		}

		stuck.Store(false)
		s.within(time.Second, "the new pod runs", func() bool {
			return len(s.runs()) == 2 && s.Node(n.Leader()).Stats().Lagging == 0
		})
	})
}

func TestClaimsKeepTheirDataAndTheirNode(t *testing.T) {
	scale.Gate(t)

	var log journal
	run := func(ctx context.Context, r cluster.Running) error {
		if ctx.Err() == nil {
			path := filepath.Join(r.Volumes["data-"+r.Name], "file")
			old, _ := os.ReadFile(path)
			log.note(r.Name + ":" + string(old))
			if os.WriteFile(path, append(old, r.Image...), 0o600) != nil {
				t.Error("the claim cannot be written")
			}
		}
		return servePodName(ctx, r)
	}

	dir := t.TempDir()
	simulate(t, cluster.LocalConfig{Dir: dir, Node: cluster.Config{Run: run}}, func(s *simulation) {
		set := workload.Set{
			Kind:     workload.StatefulSet,
			Replicas: 1,
			Claims:   []workload.Claim{{Name: "data"}},
			Pod:      workload.Pod{Image: "a"},
		}

		s.rollOut(s.Node("n1"), "default/db", set)
		home := s.runs()[0].Status.Node
		n := s.otherThan(home)
		check(t, s.Node(home).Close())
		time.Sleep(3 * failover)
		if len(s.runs()) > 0 || !strings.Contains(s.pod(n, "default/db-0").Status.Message, "volume") {
			t.Fatalf("%v, %+v", s.runsByNode(), s.pod(n, "default/db-0").Status)
		}

		s.restart(home)
		s.within(failover*3, "it is back", func() bool { return len(s.runs()) == 1 })
		must(n.Sets.Delete(s.ctx, "default/db"))(t)
		set.Pod.Image = "b"
		s.rollOut(n, "default/db", set) // a new set of that name finds the claim
		countDirs := func() int { return len(must(filepath.Glob(filepath.Join(dir, "*", "claims", "*")))(t)) }
		must(n.Claims.Delete(s.ctx, "default/data-db-0"))(t)
		time.Sleep(time.Minute)
		if countDirs() != 1 {
			t.Fatal("a claim in use has lost its data")
		}

		set.Pod.Image, set.Replicas, set.DeleteClaimsWithSet, set.DeleteClaimsOnScaleDown = "c", 3, true, true
		s.rollOut(n, "default/db", set)
		set.Replicas = 2
		s.rollOut(n, "default/db", set)
		s.within(time.Minute, "two claims are left", func() bool { return countDirs() == 2 })
		must(n.Sets.Delete(s.ctx, "default/db"))(t)

		s.within(time.Minute, "no claim is left", func() bool {
			return countDirs() == 0 && len(must(clusterparts.Collect(s.ctx, n.Claims.Watch))(t)) == 0
		})

		var seen []string
		for _, line := range log.lines {
			seen = append(seen, line[:strings.Index(line, "@")])
		}

		if got := strings.Join(seen, " "); got != "db-0: db-0:a db-0:aa db-1: db-2: db-0:" {
			t.Error(got)
		}
	})
}

func TestPreemptionAndQuota(t *testing.T) {
	onOneNode(t, cluster.Config{Resources: scheduler.Resources{"cpu": 1000}}, func(s *simulation, n *cluster.Node) {
		cpu := scheduler.Resources{"cpu": 1000}
		s.rollOut(n, "default/low", workload.Set{Replicas: 1, Pod: workload.Pod{Requests: cpu}})
		s.rollOut(n, "default/high", workload.Set{Replicas: 1, Pod: workload.Pod{Requests: cpu, Priority: 1}})
		must(n.Quotas.Put(s.ctx, "small/q", scheduler.Quota{Hard: scheduler.Resources{"pods": 1}}))(t)
		time.Sleep(time.Second)
		must(n.Sets.Put(s.ctx, "small/two", workload.Set{Replicas: 2}))(t)
		time.Sleep(time.Second)
		low := must(n.Sets.Pods(s.ctx, "default/low"))(t)[0]

		runs := s.runs()
		if len(runs) != 2 || runs[0].Priority != 1 || !strings.Contains(low.Status.Message, "Insufficient cpu") {
			t.Errorf("%d run; %+v", len(runs), low.Status)
		}
	})
}

func TestPodThatIsStartedAnewAfterARestartGetsItsTimeToStart(t *testing.T) {
	slowStart := func(ctx context.Context, r cluster.Running) error {
		retry.Sleep(ctx, 10*time.Second)
		return servePodName(ctx, r)
	}

	onOneNode(t, cluster.Config{Run: slowStart}, func(s *simulation, n *cluster.Node) {
		must(n.Pods.Put(s.ctx, "default/p", workload.Pod{
			Ports:    httpPort,
			Startup:  &workload.Probe{Period: time.Second, Failures: 60},
			Liveness: &workload.Probe{Period: time.Second},
		}))(t)

		s.within(time.Minute, "it is ready", func() bool { return s.pod(n, "default/p").Status.Ready })
		check(t, n.Close())
		n = s.restart("n1")
		s.within(time.Second, "it is not ready", func() bool { return !s.pod(n, "default/p").Status.Ready })
		time.Sleep(15 * time.Second)
		if !s.pod(n, "default/p").Status.Ready || s.startsByPod()["default/p"] != 2 {
			t.Errorf("%+v", s.pod(n, "default/p").Status)
		}
	})
}

// On a busy machine even a runner whose first act is HoldProbes can be late with it.
func TestPodIsNotReadyWhileItsProbesAreHeld(t *testing.T) {
	for _, late := range []time.Duration{500 * time.Microsecond, 5 * time.Millisecond} {
		run := func(ctx context.Context, r cluster.Running) error {
			time.Sleep(late)
			r.Agent.HoldProbes()
			time.Sleep(3 * time.Second)
			r.Agent.Started(nil)
			<-ctx.Done()
			return nil
		}

		simulate(t, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: run}}, func(s *simulation) {
			n := s.Node("n1")
			must(n.Pods.Put(s.ctx, "default/p", workload.Pod{}))(t)
			time.Sleep(2 * time.Second)

			status := s.pod(n, "default/p").Status
			if status.Ready || late < time.Millisecond && !status.ReadySince.IsZero() {
				t.Errorf("held after %v: %+v", late, status)
			}

			s.within(2*time.Second, "it is ready once it has started", func() bool {
				return s.pod(n, "default/p").Status.Ready
			})
		})
	}
}
