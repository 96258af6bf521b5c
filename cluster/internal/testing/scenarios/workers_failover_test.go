package scenarios

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/proxy"
)

func (s *simulation) sessionsOfWorkers() (sessions uint64) {
	for row, err := range s.Nodes()[0].Nodes.All(s.ctx) {
		check(s.t, err)
		if row.Value.Status.Worker && row.Value.Status.State == cluster.Up {
			sessions += row.Value.Status.Session
		}
	}
	return sessions
}

func TestWorkersOutliveTheirServers(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 10) {
		simulate(t, withWorkers(6, cluster.LocalConfig{}), func(s *simulation) {
			s.rollOut(s.Node("n1"), "default/web", webSet(6, "1"))
			s.rollOut(s.Node("n1"), "default/room", exclusiveSet(0))
			expectCalm := func(after string, roomStarts int) {
				t.Helper()
				time.Sleep(3*failover + time.Duration(seed%uint64(time.Second)))
				for key, starts := range s.startsByPod() {
					if starts != 1 && (starts > roomStarts || !strings.Contains(key, "room")) || len(s.runs()) != 8 ||
						s.sessionsOfWorkers() != 6 {
						t.Fatalf("after %s: starts %v; %d sessions", after, s.startsByPod(), s.sessionsOfWorkers())
					}
				}
			}

			leader := s.makeOneNodeLeadAll()
			for _, victim := range []string{s.otherThan(leader).Name(), leader} {
				check(t, s.Node(victim).Close())
				expectCalm("the death of "+victim, 1)
				check(t, must(s.Start(victim))(t).WaitReady(s.ctx))
			}

			s.Partition(s.serverOf("w1"))
			time.Sleep(2 * failover)
			s.Heal()
			expectCalm("a cut", 1)

			for _, name := range siteNodes {
				check(t, s.Node(name).Close())
			}

			time.Sleep(3 * failover)
			if len(s.runs()) != 6 {
				t.Errorf("without servers: %v", s.runsByNode())
			}

			for _, name := range siteNodes {
				must(s.Start(name))(t)
			}

			expectCalm("the restart of all", 2)
		})
	}
}

func TestPodsOfADeadWorkerRunElsewhereWithinFailover(t *testing.T) {
	scale.Gate(t)

	simulate(t, withWorkers(3, cluster.LocalConfig{}), func(s *simulation) {
		s.rollOut(s.Node("n1"), "default/web", webSet(6, "1"))
		time.Sleep(2 * failover)
		s.Partition("w1")

		s.within(failover, "all pods run elsewhere", func() bool {
			return s.runsByNode()["w2"]+s.runsByNode()["w3"] == 6
		})

		s.Heal()
		s.within(failover, "the old copies stop", func() bool {
			return len(s.runs()) == 6 && s.Node("w1").Stats().Ready
		})
	})
}

func TestAWorkerTakesTheNearestServerAndResumes(t *testing.T) {
	scale.Gate(t)

	onlyFirst := func(c *cluster.Config) {
		if c.Name == "w1" {
			c.Join = c.Join[:1]
		}
	}

	simulate(t, withWorkers(1, cluster.LocalConfig{Configure: onlyFirst}), func(s *simulation) {
		s.rollOut(s.Node("n1"), "default/web", webSet(20, "1"))
		s.SetLatency("n2", 20*time.Millisecond)
		time.Sleep(time.Second)
		before := s.Node("w1").Stats().Worker
		check(t, s.Node("n1").Close())
		time.Sleep(failover)
		if now := s.Node("w1").Stats().Worker; now.Server == "" || now.ReceivedBytes-before.ReceivedBytes > 100 {
			t.Errorf("%+v, and before %+v", now, before)
		}

		for range 8 {
			check(t, s.Node("w1").Close())
			s.restart("w1")
			if s.serverOf("w1") != "n3" {
				t.Errorf("it takes %s", s.serverOf("w1"))
			}
		}
	})
}

func TestAWorkerRebootsWithoutServers(t *testing.T) {
	scale.Gate(t)

	for _, keepSecrets := range []bool{false, true} {
		tune := func(p *cluster.Parts) { p.Worker.KeepSecrets = keepSecrets }
		cfg := withWorkers(2, cluster.LocalConfig{
			Nodes: 1,
			Dir:   t.TempDir(),
			Node:  cluster.Config{Tune: tune, Failover: 10 * time.Minute},
		})

		simulate(t, cfg, func(s *simulation) {
			n, password := s.Node("n1"), []byte("hunter2-hunter2")
			must(n.Secrets.Put(s.ctx, "default/db", cluster.Secret{Data: map[string][]byte{"PASSWORD": password}}))(t)
			must(n.Services.Put(s.ctx, "default/web", webService()))(t)
			must(n.Policies.Put(s.ctx, "default/web", onlyFriends(t)))(t)

			for name, p := range map[string]workload.Pod{
				"web":         webSet(1, "").Pod,
				"friend":      {Labels: clusterparts.Labels{"role": "friend"}},
				"stranger":    {},
				"room":        {AtMostOne: true},
				"with-secret": {EnvFrom: []workload.EnvSource{{Secret: "db", Optional: true}}},
			} {
				p.StayOnNode = true
				s.startPod("default/"+name, "w1", p)
			}

			s.Partition("w1")
			time.Sleep(20 * time.Minute)
			check(t, s.Node("w1").Close())
			w := must(s.Start("w1"))(t)
			time.Sleep(20 * time.Minute)

			runs := map[string]cluster.Running{}
			for _, r := range s.runs() {
				runs[r.Name] = r
			}

			saved := must(os.ReadFile(filepath.Join(cfg.Dir, "w1", "worker", "share")))(t)
			isOnDisk := bytes.Contains(saved, base64.StdEncoding.AppendEncode(nil, password))
			if runs["room"].Name != "" || (runs["with-secret"].Name != "") != keepSecrets || isOnDisk != keepSecrets ||
				runs["friend"].Name == "" {
				t.Fatalf("%v run; the Secret is on disk: %v", slices.Collect(maps.Keys(runs)), isOnDisk)
			}

			why := must(w.Share.Pods.Get(s.ctx, "default/with-secret"))(t).Value.Status.Message
			if strings.Contains(why, "waits for") == keepSecrets {
				t.Errorf("the pod with the Secret says %q", why)
			}

			must(fetchName(s.ctx, runs["friend"].Network, "web.default:http"))(t)
			if _, err := fetchName(s.ctx, runs["stranger"].Network, "web.default:http"); !errors.Is(err,
				proxy.ErrDenied) {
				t.Errorf("the stranger: %v", err)
			}

			if len(s.lookUp(w, "web.default.svc.cluster.local.")) != 1 ||
				!strings.Contains(w.Stats().Waiting, "no server") {
				t.Errorf("it lacks the name, or says %q", w.Stats().Waiting)
			}

			s.Heal()
			s.within(2*time.Minute, "all run, and are ready", func() bool {
				return w.Stats().Ready && w.Stats().ReadyPods == 5 && len(s.runs()) == 5
			})

			if slices.Max(slices.Collect(maps.Values(s.startsByPod()))) != 2 {
				t.Errorf("starts: %v", s.startsByPod())
			}
		})
	}
}

func TestTheServicesOfAWorkerWithoutServersFollowItsProbes(t *testing.T) {
	scale.Gate(t)

	var isWell atomic.Bool
	probe := func(context.Context, cluster.Running) error {
		return map[bool]error{false: errors.New("ill")}[isWell.Load()]
	}

	simulate(t, withWorkers(1, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Probe: probe}}), func(s *simulation) {
		isWell.Store(true)
		must(s.Node("n1").Services.Put(s.ctx, "default/web", webService()))(t)
		s.startPod("default/web", "w1", webSet(1, "").Pod)
		check(t, s.Node("n1").Close())

		for _, well := range []bool{false, true, false} {
			isWell.Store(well)
			s.within(time.Minute, "the service follows", func() bool {
				_, err := fetchName(s.ctx, s.Node("w1").Dialer, "web.default:http")
				return (err == nil) == well
			})
		}

		n := s.restart("n1")
		s.within(failover, "the row follows", func() bool { return s.pod(n, "default/web").Status.Message != "" })
	})
}

func TestAWorkerDoesWithoutAServerThatIsNotUp(t *testing.T) {
	scale.Gate(t)

	var stalled atomic.Value
	simulate(t, withWorkers(1, cluster.LocalConfig{Configure: stallDataPlane(&stalled)}), func(s *simulation) {
		first := s.serverOf("w1")
		sick := s.otherThan(first).Name()
		check(t, s.Node(sick).Close())
		stalled.Store(sick)
		must(s.Start(sick))(t)
		third := s.otherThan(first, sick)
		s.SetLatency(third.Name(), 20*time.Millisecond)
		time.Sleep(failover)
		check(t, s.Node(first).Shutdown(s.ctx))
		s.within(failover, "it passes the nearest", func() bool { return s.serverOf("w1") == third.Name() })

		stalled.Store("")
		check(t, s.Node(sick).WaitReady(s.ctx))
		stalled.Store(third.Name())
		must(third.Store.Delete(s.ctx, schema.Leases+third.Name()))(t)
		s.within(2*failover, "it leaves its own", func() bool { return s.serverOf("w1") == sick })

		must(third.Pods.Put(s.ctx, "default/p", workload.Pod{}))(t)
		s.within(3*failover, "its pod runs", func() bool { return len(s.runs()) == 1 })
	})
}

func TestAForgottenWorkerLosesItsTrafficAndItsToken(t *testing.T) {
	atTokenSite(t, func(s *tokenSite) {
		n := s.open("n1", cluster.NewCluster)
		token, _ := s.createToken(n, cluster.TokenOptions{Role: cluster.WorkerRole, Name: "w1"})
		cfg, runtime := s.config("w1", token, "n1"), &containers{}
		cfg.Run = runtime.Run
		w := s.start(cfg)
		must(n.Pods.Put(s.ctx, "default/p", pinnedTo("w1", workload.Pod{})))(t)
		s.within(time.Second, "it is ready", func() bool { return s.pod(n, "default/p").Status.Ready })
		if err := n.Forget(s.limited(failover/10), "w1"); err == nil || s.pod(n, "default/p").Status.Ready {
			t.Errorf("while it has its lease: %v, %+v", err, s.pod(n, "default/p").Status)
		}

		check(t, n.Forget(s.ctx, "w1"))
		<-w.Done()
		if alive, _ := runtime.counts(); alive > 0 {
			t.Error("its pod runs on")
		}

		s.remove("w1", "worker", "node.key")
		if _, err := cluster.Open(cfg); err == nil || !strings.Contains(err.Error(), "lost the key") {
			t.Errorf("without its key: %v", err)
		}

		s.remove("w1")
		s.expectStop(s.start(s.config("w1", token, "n1")), state.ErrUnknownCredential)
	})
}
