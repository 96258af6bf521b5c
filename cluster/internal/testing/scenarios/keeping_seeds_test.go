package scenarios

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// keepingStorm has users who each take a pod, write files, and end, save and restart the pod, while the leader and a
// worker are cut off or restarted. It borrows poolStorm's calls, whose answers get lost.
type keepingStorm struct {
	poolStorm
	users  sync.Map // by pod
	alive  sync.Map // the pods whose program runs
	counts map[string]int
}

func TestPoolsKeepFilesWithChangingLeadersAndSilentNodes(t *testing.T) {
	scale.Gate(t)

	counts := map[string]int{}
	for seed := range scale.Seeds(t, 50) {
		w := &keepingStorm{poolStorm: poolStorm{seed: seed}, counts: counts}
		containers := &runnertest.Containers{Programs: map[string]runnertest.Program{"work": w.runAlone}}

		cfg := onWorkers(3, containers.Run)
		cfg.Node.Tune = func(p *cluster.Parts) { p.DNS = nil }
		t.Run(fmt.Sprint(seed), func(t *testing.T) { simulate(t, cfg, w.runStorm) })
	}

	t.Log(counts)
}

func (w *keepingStorm) runAlone(ctx context.Context, p *runnertest.Process) error {
	if _, runs := w.alive.LoadOrStore(p.Args[1], true); runs {
		if _, isTaken := w.users.Load("default/" + p.Args[1]); isTaken {
			w.t.Errorf("%s runs twice", p.Args[1])
		}
	}

	<-ctx.Done()
	w.alive.Delete(p.Args[1])
	return nil
}

func (w *keepingStorm) runStorm(s *simulation) {
	w.simulation = s
	random := rand.New(rand.NewPCG(w.seed, 0))
	for _, n := range s.Nodes() {
		s.SetLatency(n.Name(), time.Duration(1+random.IntN(5))*time.Millisecond)
	}

	must(s.Node("n1").Sets.Put(s.ctx, poolKey, workload.Set{Pool: &workload.Pool{Buffer: 1}, Pod: workload.Pod{
		Image: "base", Command: []string{"work", "$(POD)"}, KeepFiles: true, Restart: workload.Never,
		EnvFrom: []workload.EnvSource{{Name: "POD", Field: "metadata.name"}},
	}}))(s.t)

	busy, calm := context.WithCancel(s.ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer calm()

	for user := range uint64(3) {
		wg.Go(func() { w.keepWorking(busy, fmt.Sprint(user), rand.New(rand.NewPCG(w.seed, 1+user))) })
	}

	for _, i := range random.Perm(2) {
		time.Sleep(time.Duration(random.IntN(2000)) * time.Millisecond)
		if leader := s.Node("n1").Leader(); i == 0 && leader != "" {
			w.silenceNode(leader, poolFailover*4/5, random)
		} else {
			w.silenceNode(fmt.Sprint("w", 1+random.IntN(2)), time.Duration(random.IntN(12))*time.Second, random)
		}
	}
}

// insist repeats a call until it succeeds.
func (w *keepingStorm) insist(random *rand.Rand, what string, f func(context.Context, *cluster.Node) error) bool {
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		err := w.call(random, f)
		if err == nil {
			return true
		}
		if time.Since(began) > time.Minute || errors.Is(err, fs.ErrNotExist) {
			w.t.Errorf("%s: %v", what, err)
			return false
		}
	}
}

func (w *keepingStorm) keepWorking(busy context.Context, id string, random *rand.Rand) {
	var key string
	take := func(ctx context.Context, n *cluster.Node) error {
		pod, err := n.Sets.Take(ctx, poolKey, workload.TakeOptions{ID: id, SaveAtExpiry: true, Spread: true})
		if err != nil {
			return err
		}

		if user, _ := w.users.LoadOrStore(pod.Key(), id); user != id || key != "" && key != pod.Key() {
			w.t.Errorf("%s had %q, and gets %s of %s", id, key, pod.Key(), user)
		}
		key = pod.Key()
		return nil
	}
	if !w.insist(random, "taking a pod", take) {
		return
	}

	var written []string
	for retry.Sleep(busy, time.Duration(random.IntN(600))*time.Millisecond) {
		name := fmt.Sprint("/", random.Uint64())
		err := w.call(random, func(ctx context.Context, n *cluster.Node) error {
			return n.Session(key).WriteFile(ctx, name, strings.NewReader(id), session.WriteOptions{})
		})
		if w.count("write", err) == nil {
			written = append(written, name)
		}

		w.call(random, func(ctx context.Context, n *cluster.Node) error { return w.disturb(ctx, n, key, random) })
	}

	w.insist(random, "taking the pod again", take)
	for _, name := range append(written, "/") {
		w.insist(random, key+" lacks "+name, func(ctx context.Context, n *cluster.Node) error {
			if _, err := n.Pods.Restart(ctx, key, time.Time{}); err != nil {
				return err
			}
			_, err := n.Session(key).Stat(ctx, name, session.FileOptions{})
			return err
		})
	}
}

func (w *keepingStorm) disturb(ctx context.Context, n *cluster.Node, key string, random *rand.Rand) error {
	switch random.IntN(7) {
	case 0:
		_, err := n.Pods.Evict(ctx, key, "a test")
		return w.count("evict", err)
	case 1:
		return w.count("save", n.Pods.Save(ctx, key))
	case 2:
		return w.count("pause", n.Pods.Pause(ctx, key))
	}

	_, err := n.Pods.Restart(ctx, key, time.Now().Add(time.Duration(random.IntN(1500))*time.Millisecond))
	return w.count("restart", err)
}

// count notes the calls that succeed, and returns err.
func (w *keepingStorm) count(call string, err error) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	if err == nil {
		w.counts[call]++
	}
	return err
}
