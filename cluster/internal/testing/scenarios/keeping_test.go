package scenarios

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/snapshots"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// keptSite is a server and two workers. The pod with the key is taken, is on the node home, and has a file.
type keptSite struct {
	*simulation
	n         *cluster.Node
	key, home string
}

func keptPod() workload.Pod {
	return workload.Pod{Image: "base", Idle: true, KeepFiles: true, Restart: workload.Never}
}

// onWorkers returns a cluster whose workers run pretended containers, and have room for two slots each.
func onWorkers(servers int, run func(context.Context, cluster.Running) error) cluster.LocalConfig {
	cfg := cluster.LocalConfig{Nodes: servers, Workers: 2, Node: cluster.Config{Run: run}}
	cfg.Configure = func(c *cluster.Config) {
		c.Resources = map[string]int64{"slot": 2}
		if strings.HasPrefix(c.Name, "n") {
			c.Run = nil
		}
	}
	return cfg
}

func atKeptSite(t *testing.T, opts workload.TakeOptions, test func(*keptSite), tunes ...func(*cluster.Config)) {
	t.Helper()
	scale.Gate(t)

	containers := &runnertest.Containers{Images: map[string]fs.FS{"": fstest.MapFS{}, "base": fstest.MapFS{}}}
	cfg := onWorkers(1, containers.Run)
	for _, tune := range tunes {
		tune(&cfg.Node)
	}

	simulate(t, cfg, func(sim *simulation) {
		s, pod := &keptSite{simulation: sim, n: sim.Node("n1")}, keptPod()
		pod.Requests = map[string]int64{"slot": 1}
		s.rollOut(s.n, poolKey, workload.Set{Pool: &workload.Pool{}, Pod: pod})

		pod = s.take(s.n, opts)
		s.key, s.home = pod.Key(), pod.Status.Node
		s.writeWork("hours")
		test(s)
	})
}

func (s *keptSite) writeWork(text string) {
	s.t.Helper()
	check(s.t, s.n.Session(s.key).WriteFile(s.ctx, "/work", strings.NewReader(text), session.WriteOptions{}))
}

func (s *keptSite) expectWork(want string) {
	s.t.Helper()
	var got strings.Builder
	if err := s.n.Session(s.key).ReadFile(s.ctx, "/work", &got, session.ReadOptions{}); got.String() != want {
		s.t.Fatalf("the file has %q, %v; want %q", &got, err, want)
	}
}

func (s *keptSite) await(what string, holds func(workload.Pod) bool) workload.Pod {
	s.t.Helper()
	s.within(2*time.Minute, "the pod "+what, func() bool { return holds(s.pod(s.n, s.key)) })
	return s.pod(s.n, s.key)
}

func (s *keptSite) awaitCause(code string) workload.Pod {
	s.t.Helper()
	return s.await("has "+code, func(p workload.Pod) bool { return p.Status.Cause == code })
}

func (s *keptSite) awaitHome(want state.NodeState) {
	s.t.Helper()
	s.within(10*time.Minute, string(want), func() bool { return s.nodeStatus(s.n, s.home).State == want })
	time.Sleep(time.Second)
}

func (s *keptSite) restart() workload.Pod {
	s.t.Helper()
	must(s.n.Pods.Restart(s.ctx, s.key, time.Time{}))(s.t)
	return s.await("is ready", func(p workload.Pod) bool { return p.Status.Ready })
}

// afterSnapshots stands in for the registry.
func (s *keptSite) afterSnapshots(store func() error) {
	s.n.Internals().SetSnapshotReceiver(func(ctx context.Context, q snapshots.Request) (string, error) {
		image, err := q.Call(ctx, snapshots.Link{})
		return image, errors.Join(err, store())
	})
}

func TestKeptPodWaitsForItsSilentNode(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
		start := func() { must(s.Start(s.home))(s.t) }
		check(s.t, s.n.Pods.Pause(s.ctx, s.key))

		for _, silence := range []struct{ begin, end func() }{
			{func() { s.Partition(s.home) }, s.Heal},
			{func() { check(s.t, s.Node(s.home).Shutdown(s.ctx)) }, start},
			{func() { s.Node(s.home).Close() }, start},
		} {
			silence.begin()
			s.awaitHome(cluster.Lost)
			if p := s.awaitCause(cause.NodeNotReady); p.Status.Node != s.home || p.Finished() || p.Status.Ready {
				s.t.Fatalf("%+v", p.Status)
			}

			silence.end()
			s.awaitHome(cluster.Up)
			check(s.t, s.n.Pods.Resume(s.ctx, s.key))
			s.awaitCause("")
			s.expectWork("hours")
		}

		s.Partition(s.home)
		must(s.n.Pods.SetExpiry(s.ctx, s.key, time.Now().Add(5*failover)))(s.t)
		s.await("is gone", func(p workload.Pod) bool { return p.Name == "" })
	})
}

func TestOnlyPodsWithWorkWaitForASilentNode(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
		s.rollOut(s.n, "default/rooms", workload.Set{Replicas: 2})
		atHome := workload.TakeOptions{NodeSelector: clusterparts.Labels{clusterparts.LabelHostname: s.home}}
		atHome.StayOnNode = true
		room := must(s.n.Sets.Take(s.ctx, "default/rooms", atHome))(s.t)
		s.rollOut(s.n, poolKey, workload.Set{Pool: &workload.Pool{Buffer: 2}, Pod: keptPod()})

		s.Partition(s.home)
		other := s.take(s.n, workload.TakeOptions{AvoidNodes: []string{s.home}}).Status.Node
		check(s.t, s.n.Cordon(s.ctx, other))
		must(s.n.Pods.Put(s.ctx, "default/late", keptPod()))(s.t)
		s.within(time.Second, "late is placed", func() bool { return s.pod(s.n, "default/late").Status.Node == s.home })
		check(s.t, s.n.Uncordon(s.ctx, other))

		s.awaitHome(cluster.Lost)
		for _, p := range append(must(s.n.Sets.Pods(s.ctx, poolKey))(s.t), s.pod(s.n, "default/late")) {
			if p.Status.Node != other || !p.Status.Ready {
				s.t.Errorf("%s: %+v", p.Name, p.Status)
			}
		}
		if p := s.pod(s.n, room.Key()); p.Status.Node != s.home || p.Status.Cause != cause.NodeNotReady {
			s.t.Errorf("with StayOnNode: %+v", p.Status)
		}
	})
}

func TestKeptPodEndsInPlaceAndKeepsItsRoom(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{ID: "alice"}, func(s *keptSite) {
		changeHome := func(taints ...scheduler.Taint) {
			must(s.n.Nodes.Update(s.ctx, s.home, func(i *cluster.NodeInfo) error {
				i.Taints, i.Draining = taints, false
				return nil
			}))(s.t)
		}
		must(s.n.Pods.Put(s.ctx, "default/rival", workload.Pod{
			Priority: 1000, Requests: map[string]int64{"slot": 2},
			NodeSelector: clusterparts.Labels{clusterparts.LabelHostname: s.home},
		}))(s.t)

		for i, end := range []func(){
			func() { must(s.n.Pods.Evict(s.ctx, s.key, "a test"))(s.t) },
			func() { changeHome(scheduler.Taint{Key: "broken", Effect: scheduler.NoExecute}) },
			func() {
				check(s.t, s.n.Drain(s.ctx, s.home))
				if _, err := s.n.Pods.Restart(s.ctx, s.key, time.Time{}); !errors.Is(err, raftstore.ErrConflict) {
					s.t.Errorf("a restart on a drained node: %v", err)
				}
			},
		} {
			end()
			s.await("has ended", workload.Pod.Finished)
			changeHome()
			time.Sleep(70 * time.Second)

			p := s.take(s.n, workload.TakeOptions{ID: "alice"})
			if p.Key() != s.key || p.Status.Exit.Cause != cause.Evicted || s.runsPod("default/rival") {
				s.t.Fatalf("%d: %s has %+v; running: %v", i, p.Name, p.Status.Exit, s.runsByNode())
			}

			s.expectWork("hours")
			s.restart()
			s.expectWork("hours")
		}

		check(s.t, s.n.Pods.Save(s.ctx, s.key))
		s.within(time.Minute, "the room is free", func() bool { return s.runsPod("default/rival") })
	})
}

func TestPodIsSavedAtItsExpiryAndComesBackElsewhere(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{TTL: 10 * time.Second, SaveAtExpiry: true}, func(s *keptSite) {
		owner := s.pod(s.n, s.key).OwnerKey()
		must(s.n.Policies.Put(s.ctx, "default/own", netpolicy.NetworkPolicy{Owner: owner}))(s.t)
		check(s.t, s.n.Pods.Pause(s.ctx, s.key))

		s.await("is saved", workload.Pod.Saved)
		if _, err := s.n.Pods.SetExpiry(s.ctx, s.key, time.Now()); !errors.Is(err, raftstore.ErrConflict) {
			s.t.Errorf("an expiry for a saved pod: %v", err)
		}

		check(s.t, s.Node(s.home).Leave(s.ctx))
		time.Sleep(70 * time.Second)
		if status := must(s.n.Sets.Status(s.ctx, poolKey))(s.t); status.Taken != 0 {
			s.t.Error("a saved pod counts for its pool")
		}

		p := s.restart()
		s.expectWork("hours")
		if policy := must(s.n.Policies.Get(s.ctx, "default/own"))(s.t); !policy.Value.PodSelector.Matches(p.Labels) {
			s.t.Error("the pod has left its policy")
		}

		// A drain saves it too, and it can expire again before it has a node.
		s.writeWork("days")
		check(s.t, s.n.Drain(s.ctx, p.Status.Node))
		must(s.n.Pods.Restart(s.ctx, s.key, time.Now().Add(time.Second)))(s.t)
		s.await("is saved", workload.Pod.Saved)

		check(s.t, s.n.Uncordon(s.ctx, p.Status.Node))
		s.restart()
		s.expectWork("days")
	})
}

func TestReadyPodsOfAPoolMakeRoomForASavedPod(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
		check(t, s.n.Pods.Save(s.ctx, s.key))

		pod := keptPod()
		pod.Requests = map[string]int64{"slot": 1}
		s.rollOut(s.n, poolKey, workload.Set{Pool: &workload.Pool{Buffer: 4}, Pod: pod})

		must(s.n.Pods.Restart(s.ctx, s.key, time.Time{}))(t)
		must(s.n.Pods.Wait(s.ctx, s.key))(t)
		s.expectWork("hours")

		time.Sleep(time.Minute)
		if status := must(s.n.Sets.Status(s.ctx, poolKey))(t); status.Ready != 3 {
			t.Errorf("%d pods of the pool are ready; want 3", status.Ready)
		}
	})
}

func TestFailedSaveLosesNothingAndSaysWhy(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
		var attempts atomic.Int64
		s.afterSnapshots(func() error { return errors.New(strings.Repeat("full", int(attempts.Add(1)))) })
		if err := s.n.Pods.Save(s.ctx, s.key); err == nil || !strings.Contains(err.Error(), "full") {
			s.t.Fatal(err)
		}

		time.Sleep(10 * time.Second)
		s.awaitCause(cause.SaveFailed)
		s.expectWork("hours")
		if n := attempts.Load(); n < 2 || n > 8 {
			s.t.Errorf("%d attempts in 10 s", n)
		}

		s.Partition(s.home)
		s.awaitCause(cause.NodeNotReady)
		if _, err := s.n.Pods.Restart(s.ctx, s.key, time.Time{}); !errors.Is(err, raftstore.ErrConflict) {
			s.t.Errorf("a restart on a silent node: %v", err)
		}

		s.afterSnapshots(func() error { return nil })
		s.Heal()
		s.await("is saved", workload.Pod.Saved)
		s.restart()
		s.expectWork("hours")
	})
}

func TestPodThatCannotBeSavedFreesItsRoom(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{SaveAtExpiry: true}, func(s *keptSite) {
		var attempts atomic.Int64
		s.afterSnapshots(func() error {
			attempts.Add(1)
			return errors.New("full")
		})
		failToSave := func() {
			must(s.n.Pods.SetExpiry(s.ctx, s.key, time.Now()))(s.t)
			s.awaitCause(cause.SaveFailed)
		}

		rival := workload.Pod{
			Requests:     map[string]int64{"slot": 2},
			NodeSelector: clusterparts.Labels{clusterparts.LabelHostname: s.home},
		}
		must(s.n.Pods.Put(s.ctx, "default/rival", rival))(s.t)
		failToSave()
		s.within(time.Minute, "the room is free", func() bool { return s.runsPod("default/rival") })

		// Another attempt does not take the room back, and a restart does not overcommit the node.
		if s.n.Pods.Save(s.ctx, s.key) == nil {
			s.t.Fatal("it is saved")
		}
		if _, err := s.n.Pods.Restart(s.ctx, s.key, time.Time{}); !errors.Is(err, raftstore.ErrConflict) {
			s.t.Fatalf("a restart on a full node: %v", err)
		}
		if n := attempts.Load(); n > 12 {
			s.t.Errorf("%d attempts to save it", n)
		}
		s.expectWork("hours")

		must(s.n.Pods.Delete(s.ctx, "default/rival"))(s.t)
		check(s.t, s.n.Cordon(s.ctx, s.home))
		s.restart()
		check(s.t, s.n.Uncordon(s.ctx, s.home))
		s.expectWork("hours")

		// The ready pods of a pool make way, as for a saved pod.
		failToSave()
		ready := keptPod()
		ready.Requests = map[string]int64{"slot": 1}
		s.rollOut(s.n, poolKey, workload.Set{Pool: &workload.Pool{Buffer: 4}, Pod: ready})

		s.restart()
		s.expectWork("hours")
		time.Sleep(time.Minute)
		if status := must(s.n.Sets.Status(s.ctx, poolKey))(t); status.Ready != 3 {
			t.Errorf("%d pods of the pool are ready; want 3", status.Ready)
		}
	})
}

func TestPodThatNeverStartedNeedsNoSnapshot(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
		s.key = "default/typo"
		must(s.n.Pods.Put(s.ctx, s.key, workload.Pod{Image: "typo", KeepFiles: true}))(s.t)
		s.awaitCause(cause.PullFailed)

		must(s.n.Pods.Evict(s.ctx, s.key, "a test"))(s.t)
		must(s.n.Pods.Restart(s.ctx, s.key, time.Time{}))(s.t)
		s.awaitCause(cause.PullFailed)
		check(s.t, s.n.Pods.Save(s.ctx, s.key))

		// Here only the node knows that.
		s.key = "default/side"
		side := []workload.Container{{Name: "side", Image: "base"}}
		must(s.n.Pods.Put(s.ctx, s.key, workload.Pod{Image: "typo", KeepFiles: true, Containers: side}))(s.t)
		s.awaitCause(cause.PullFailed)
		check(s.t, s.n.Pods.Save(s.ctx, s.key))
	})
}

func TestLateSaveDoesNotReplaceLaterWork(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{SaveAtExpiry: true}, func(s *keptSite) {
		s.afterSnapshots(func() error {
			time.Sleep(10 * time.Second)
			return nil
		})

		must(s.n.Pods.SetExpiry(s.ctx, s.key, time.Now()))(s.t)
		time.Sleep(2 * time.Second)
		s.restart()
		s.writeWork("days")

		check(s.t, s.n.Pods.Save(s.ctx, s.key))
		s.restart()
		s.expectWork("days")
	})
}

func TestNodeWithKeptFilesGoesOnlyByForce(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
		check(s.t, s.n.Pods.Save(s.ctx, s.key))
		s.home = s.restart().Status.Node
		s.writeWork("days")

		for _, err := range []error{s.Node(s.home).Leave(s.ctx), s.n.Forget(s.ctx, s.home)} {
			loss, _ := errors.AsType[*cluster.LossError](err)
			if loss == nil || !slices.Contains(loss.PodFiles, s.key) {
				s.t.Fatal(err)
			}
		}

		s.Node(s.home).Close()
		check(s.t, s.n.ForgetWith(s.ctx, s.home, cluster.RemoveOptions{Force: true}))
		s.awaitCause(cause.FilesLost)
		if err := s.n.Pods.Save(s.ctx, s.key); !errors.Is(err, raftstore.ErrConflict) {
			s.t.Errorf("saving what is lost: %v", err)
		}

		s.restart()
		s.expectWork("hours")
	})
}

func TestWhatWouldLoseKeptFilesIsRefused(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
		errOf := func(_ any, err error) error { return err }
		put := func(key string, p workload.Pod) error { return errOf(s.n.Pods.Put(s.ctx, key, p)) }
		amend := func(tx *raftstore.Tx) error {
			return s.n.Pods.AmendTx(tx, s.key, func(p *workload.Pod) { p.Image = "other" })
		}

		check(s.t, errors.Join(put("default/kept", keptPod()), put("default/plain", workload.Pod{})))
		s.rollOut(s.n, "default/rooms", workload.Set{Replicas: 1})
		private := workload.Pod{Image: "a", KeepFiles: true, SaveAtExpiry: true, PullSecrets: []string{"a"}}

		for name, err := range map[string]error{
			"another spec":    put("default/kept", workload.Pod{Image: "other"}),
			"another image":   errOf(s.n.Store.Update(s.ctx, amend)),
			"a private image": put("default/a", private),
			"no pool":         errOf(s.n.Sets.Put(s.ctx, "default/a", workload.Set{Pod: workload.Pod{KeepFiles: true}})),
			"a take":          errOf(s.n.Sets.Take(s.ctx, "default/rooms", workload.TakeOptions{SaveAtExpiry: true})),
			"a save":          s.n.Pods.Save(s.ctx, "default/plain"),
			"a restart":       errOf(s.n.Pods.Restart(s.ctx, "default/plain", time.Time{})),
		} {
			if !errors.As(err, new(*clusterparts.FieldError)) {
				s.t.Errorf("%s: %v", name, err)
			}
		}
	})
}

func TestSaveThatWouldLoseAVolumeIsRefused(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
		p := keptPod()
		p.Volumes = []workload.Volume{{Name: "memory", Memory: true}, {Name: "disk"}}
		must(s.n.Pods.Put(s.ctx, "default/a", p))(s.t)
		s.rollOut(s.n, "default/disks", workload.Set{Pool: &workload.Pool{Buffer: 1}, Pod: p})

		p.SaveAtExpiry = true
		_, ofPut := s.n.Pods.Put(s.ctx, "default/a", p)
		_, ofTake := s.n.Sets.Take(s.ctx, "default/disks", workload.TakeOptions{SaveAtExpiry: true})

		for i, err := range []error{ofPut, ofTake, s.n.Pods.Save(s.ctx, "default/a")} {
			if fault, _ := errors.AsType[*clusterparts.FieldError](err); fault == nil || fault.Path != "volumes[1]" {
				s.t.Errorf("call %d: %v", i, err)
			}
		}
	})
}

func TestPoolSaysWhyItsNewTemplateFails(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
		set := workload.Set{Pool: &workload.Pool{Buffer: 2}, Pod: keptPod()}
		s.rollOut(s.n, poolKey, set)

		set.Pod.Image = "typo"
		must(s.n.Sets.Put(s.ctx, poolKey, set))(s.t)
		time.Sleep(2 * time.Second)

		status := must(s.n.Sets.Status(s.ctx, poolKey))(s.t)
		newest := status.Templates[len(status.Templates)-1]
		if newest.Ready > 0 || status.Troubled == 0 || !strings.Contains(status.Message, "typo") {
			s.t.Errorf("%+v", status)
		}
	})
}

func TestFileThatFailsASaveCanBeRemovedOnADrainedNode(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{SaveAtExpiry: true}, func(s *keptSite) {
		box := s.n.Session(s.key)
		check(s.t, box.Mkdir(s.ctx, "/odd", session.FileOptions{}))
		s.afterSnapshots(func() error {
			if _, err := box.Stat(s.ctx, "/odd", session.FileOptions{}); err == nil {
				return fs.ErrInvalid
			}
			return nil
		})

		draining, cancel := context.WithTimeout(s.ctx, time.Minute)
		defer cancel()
		if s.n.Drain(draining, s.home) == nil {
			s.t.Fatal("the drain has not waited")
		}

		check(s.t, box.RemoveAll(s.ctx, "/odd", session.FileOptions{}))
		check(s.t, s.n.Pods.Save(s.ctx, s.key))
		s.restart()
		s.expectWork("hours")
	})
}

func TestPodWithoutItsFilesFreesItsNodeAtItsExpiry(t *testing.T) {
	for _, hasEnded := range []bool{false, true} {
		atKeptSite(t, workload.TakeOptions{SaveAtExpiry: true}, func(s *keptSite) {
			check(s.t, s.n.Pods.Save(s.ctx, s.key))
			s.home = s.restart().Status.Node
			must(s.n.Pods.Evict(s.ctx, s.key, "a test"))(s.t)
			s.await("has ended", workload.Pod.Finished)

			home := s.Node(s.home)
			check(s.t, errors.Join(home.Close(), os.RemoveAll(filepath.Join(home.Config().Dir, "pods"))))
			check(s.t, must(s.Start(s.home))(s.t).WaitReady(s.ctx))
			if !hasEnded {
				must(s.n.Pods.Restart(s.ctx, s.key, time.Time{}))(s.t)
			}

			must(s.n.Pods.SetExpiry(s.ctx, s.key, time.Now().Add(time.Second)))(s.t)
			if p := s.awaitCause(cause.FilesLost); p.Status.Node != "" || p.Saved() {
				s.t.Fatalf("%+v", p.Status)
			}

			s.restart()
			s.expectWork("hours")
		})
	}
}

func TestRestoreNeitherDeletesNorGivesAwayKeptFiles(t *testing.T) {
	atKeptSite(t, workload.TakeOptions{TTL: 20 * time.Second}, func(s *keptSite) {
		s.rollOut(s.n, poolKey, workload.Set{Pool: &workload.Pool{Buffer: 1}, Pod: keptPod()})
		restore := s.backUp()

		// The backup has one pod as expired and one as free, and lacks the third.
		first := s.key
		must(s.n.Pods.SetExpiry(s.ctx, first, time.Time{}))(s.t)
		for range 2 {
			s.key = s.take(s.n, workload.TakeOptions{}).Key()
			s.writeWork("days")
		}
		time.Sleep(20 * time.Second)

		restore()
		s.rejoin("w1", "w2")
		time.Sleep(failover)

		next := s.n.Session(s.take(s.n, workload.TakeOptions{}).Key())
		if _, err := next.Stat(s.ctx, "/work", session.FileOptions{}); !errors.Is(err, fs.ErrNotExist) {
			s.t.Errorf("the file in the next pod: %v; want none", err)
		}

		s.key = first
		s.expectWork("hours")
		must(s.n.Pods.Delete(s.ctx, first))(s.t)
		time.Sleep(failover)

		aside := must(filepath.Glob(filepath.Join(s.n.Config().Dir, "..", "w?", "set-aside", "*", "root", "work")))(s.t)
		if len(aside) != 2 {
			s.t.Errorf("the files %q are set aside; want two", aside)
		}
	}, withStoreOnDisk)
}

func TestStepRemovesKeptFilesOnlyWithThePod(t *testing.T) {
	var undone, removed atomic.Int32
	step := runner.Step{
		Name:    "files",
		Prepare: func(context.Context, *runner.Running) error { return nil },
		Undo: func(context.Context, workload.Pod) error {
			undone.Add(1)
			return nil
		},
		RemoveFiles: func(_ context.Context, _ workload.Pod, how runner.Removal) error {
			if how.SetAside {
				t.Error("the files of a deleted pod are set aside")
			}
			if removed.Add(1) == 1 {
				return errors.New("busy")
			}
			return nil
		},
	}
	withStep := func(c *cluster.Config) {
		c.Addons = []cluster.Addon{{Name: "files", Open: func(*cluster.Node) (cluster.Attachment, error) {
			return cluster.Attachment{Steps: []runner.Step{step}}, nil
		}}}
	}

	atKeptSite(t, workload.TakeOptions{}, func(s *keptSite) {
		must(s.n.Pods.Evict(s.ctx, s.key, "a test"))(s.t)
		s.await("has finished", func(p workload.Pod) bool { return p.Finished() })
		if undone.Load() == 0 || removed.Load() != 0 {
			s.t.Fatalf("a stopped pod has %d calls of Undo and %d of RemoveFiles", undone.Load(), removed.Load())
		}

		must(s.n.Pods.Delete(s.ctx, s.key))(s.t)
		s.within(time.Minute, "the failed removal is repeated", func() bool { return removed.Load() >= 2 })
	}, withStep)
}
