package scenarios

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
	"github.com/clusterparts/clusterparts/membership"
)

func TestMain(m *testing.M) {
	scale.RelaxCollector()
	leak.Main(m)
}

const port = ":7946"

var lan = memnet.Link{Latency: 200 * time.Microsecond, Jitter: 600 * time.Microsecond}

// world is a cluster in virtual time, with its event history.
type world struct {
	t     *testing.T
	rng   *rand.Rand
	net   *memnet.Net
	start time.Time
	edit  func(*membership.Config) // applied on each start
	keys  [][]byte
	nodes []*node

	mu      sync.Mutex
	history []string
	failed  []string // live members that were wrongly marked as failed
}

// node is a member's name and its current host.
type node struct {
	name, host string
	run        *watched // nil while the member is down
}

// watched is one run of a member, with the state received from its watch.
type watched struct {
	*membership.Members
	view  *watchtest.View[membership.Member] // guarded by the world's mu
	end   error
	ended chan struct{}
}

// play runs the whole scenario.
func (s scenario) play(t *testing.T, seed uint64) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		w := &world{
			t:     t,
			rng:   rand.New(rand.NewPCG(seed, 1)),
			net:   memnet.New(memnet.Config{Seed: seed, Link: lan}),
			start: time.Now(),
		}
		if s.encrypted {
			w.keys = [][]byte{key(0)}
		}
		defer w.net.Close()

		defer func() {
			if t.Failed() {
				w.dumpHistory(seed)
			}
			for _, n := range w.up() {
				w.close(n)
			}
		}()

		w.edit = func(cfg *membership.Config) {
			cfg.Preset, cfg.Keys = s.preset, w.keys
			if s.dirs {
				cfg.Dir = filepath.Join(dir, cfg.Name)
			}
		}

		for i := range s.nodes {
			w.open(w.add(fmt.Sprint("n", i)))
		}

		if s.nodes > 0 {
			w.awaitConvergence(time.Minute)
		}

		w.note("-- now it begins")
		if s.link != (memnet.Link{}) {
			w.net.SetLinks(s.link)
		}

		s.do(w)
		w.note("-- no more faults")
		w.net.SetLinks(lan)
		w.net.Heal()

		for _, n := range w.nodes {
			w.net.Host(n.host).Resume()
		}

		took := w.awaitConvergence(max(s.convergeWithin, 20*time.Second))
		time.Sleep(shortened(time.Minute))
		w.awaitConvergence(0)
		w.checkWatchReplays()
		if len(w.failed) > 0 && s.noFalseFailures {
			t.Errorf("live members were thought to have failed: %s", strings.Join(w.failed, ", "))
		}

		t.Logf("all agreed after %v", took)
	})
}

func (w *world) note(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history = append(w.history,
		fmt.Sprintf("%10v %s", time.Since(w.start).Round(time.Millisecond), fmt.Sprintf(format, args...)))
}

// dumpHistory prints the end of the history and writes the full history to a file.
func (w *world) dumpHistory(seed uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	path := filepath.Join(os.TempDir(),
		"membership-"+strings.NewReplacer("/", "-", "=", "-").Replace(w.t.Name())+".txt")
	if err := os.WriteFile(path, []byte(strings.Join(w.history, "\n")+"\n"), 0o644); err != nil {
		path = err.Error()
	}
	w.t.Logf("seed %d, all in %s:\n%s", seed, path, strings.Join(w.history[max(0, len(w.history)-100):], "\n"))
}

// add creates a node, not yet started, on a host of the same name.
func (w *world) add(name string) *node {
	n := &node{name: name, host: name}
	w.nodes = append(w.nodes, n)
	return n
}

func (w *world) addr(n *node) string { return w.net.Host(n.host).Addr().String() + port }

// open starts a member. Its seeds are the first two running members unless edit overrides them.
func (w *world) open(n *node, edit ...func(*membership.Config)) {
	w.t.Helper()
	h := w.net.Host(n.host)
	h.Restart()

	cfg := membership.Config{Name: n.name, Cluster: "test", Listen: w.addr(n), Network: h}
	up := w.up()
	for _, o := range up[:min(len(up), 2)] {
		cfg.Seeds = append(cfg.Seeds, w.addr(o))
	}

	for _, f := range append([]func(*membership.Config){w.edit}, edit...) {
		f(&cfg)
	}

	m, err := membership.Open(cfg)
	if err != nil {
		w.t.Fatalf("opening %s: %v", n.name, err)
	}

	w.note("%s starts on %s as boot %s", n.name, n.host, m.Self().Boot)
	n.run = &watched{Members: m, view: watchtest.NewView[membership.Member](), ended: make(chan struct{})}
	go w.follow(n.name, n.run)
}

// follow replays a member's watch.
func (w *world) follow(name string, r *watched) {
	defer close(r.ended)
	for ev, err := range r.Watch(context.Background()) {
		if err != nil {
			r.end = err
			return
		}

		x := ev.Value
		if ev.Op == clusterparts.Put {
			w.note("%s sees %s %v, boot %s, revision %d", name, x.Name, x.State, x.Boot, x.Revision)
		} else {
			w.note("%s: %v %s", name, ev.Op, ev.Key)
		}

		w.mu.Lock()
		r.view.Take(ev)
		if x.State == membership.Failed {
			w.failed = append(w.failed, fmt.Sprintf("%s by %s", x.Name, name))
		}
		w.mu.Unlock()
	}
}

// close closes a member without announcing it, and checks that it closes cleanly.
func (w *world) close(n *node) {
	r, began := n.run, time.Now()
	n.run = nil
	w.note("%s is closed", n.name)
	if err := r.Close(); err != nil || time.Since(began) > 100*time.Millisecond {
		w.t.Errorf("%s: Close took %v and returned %v", n.name, time.Since(began), err)
	}

	<-r.ended
	if !errors.Is(r.end, clusterparts.ErrClosed) {
		w.t.Errorf("%s: its watch ended in %v", n.name, r.end)
	}
}

// crash simulates a crash of the member's host.
func (w *world) crash(n *node) {
	w.note("%s loses power", n.name)
	w.net.Host(n.host).Crash(memnet.Silent)
	w.close(n)
}

// stopRandomly stops a member in one of four ways, gracefully or not.
func (w *world) stopRandomly(n *node) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()

	switch w.rng.IntN(4) {
	case 0:
		w.crash(n)
		return
	case 1:
		w.note("%s shuts down", n.name)
		if err := n.run.Shutdown(ctx); err != nil {
			w.t.Errorf("%s: Shutdown: %v", n.name, err)
		}
	case 2:
		w.note("%s leaves", n.name)
		if err := n.run.Leave(ctx); err != nil {
			w.t.Errorf("%s: Leave: %v", n.name, err)
		}
	}

	w.close(n)
}

// up returns the running nodes.
func (w *world) up() []*node {
	return slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool { return n.run == nil })
}

// randomNodes returns k random nodes.
func (w *world) randomNodes(k int) []*node {
	all := slices.Clone(w.nodes)
	w.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:k]
}

// wait lets a random time pass while members change their attributes.
func (w *world) wait(low, high time.Duration) {
	for end := time.Now().Add(low + randomDuration(w.rng, shortened(high-low))); time.Now().Before(end); {
		if up := w.up(); len(up) > 0 {
			err := up[w.rng.IntN(len(up))].run.Set(func(a *membership.Attributes) {
				a.Labels = clusterparts.Labels{"now": fmt.Sprint(time.Since(w.start).Milliseconds())}
				// Large values must be fetched.
				a.Annotations = map[string]string{"text": strings.Repeat("x", w.rng.IntN(2000))}
			})
			if err != nil {
				w.t.Errorf("Set: %v", err)
			}
		}

		time.Sleep(min(time.Until(end), time.Second+randomDuration(w.rng, 3*time.Second)))
	}
}

// shortened cuts waits of a minute or more to a third if the scale is below 1, and then all waits to a sixth under the
// race detector.
func shortened(d time.Duration) time.Duration {
	if scale.Factor() < 1 && d >= time.Minute {
		d /= 3
	}
	return scale.ForRace(d, d/6)
}

func randomDuration(r *rand.Rand, most time.Duration) time.Duration {
	return time.Duration(r.Int64N(int64(most) + 1))
}

// awaitConvergence waits up to limit for all live views to be equal, and returns the elapsed time.
func (w *world) awaitConvergence(limit time.Duration) time.Duration {
	w.t.Helper()
	for began := time.Now(); ; {
		synctest.Wait()
		why, took := w.findDivergence(), time.Since(began)
		if why == "" {
			return took
		}
		if took >= limit {
			w.t.Fatalf("after %v of quiet time: %s", limit, why)
		}

		pause := 20 * time.Millisecond
		if scale.Factor() < 1 { // a damped member takes minutes, and comparing all views is not free
			pause = min(max(pause, took/20), limit-took)
		}

		time.Sleep(pause)
	}
}

// findDivergence describes an error in a live member's view, or returns "" if there is none. A member need not know
// members that went down before it started.
func (w *world) findDivergence() string {
	live := map[string]membership.Member{}
	for _, n := range w.up() {
		live[n.name] = n.run.Self()
	}

	down := map[string]membership.Member{}
	for _, n := range w.up() {
		if !n.run.Stats().Synced {
			return n.name + " is not synced"
		}

		seen := 0
		for _, x := range n.run.All() {
			want, is := live[x.Name]
			if is {
				seen++
			} else {
				want, is = down[x.Name]
				if !is {
					down[x.Name], want = x, x
				}
			}

			if _, is := live[x.Name]; is != x.State.Up() || !same(x, want) {
				return fmt.Sprintf("%s sees %s, which is, or is to others, %s", n.name, brief(x), brief(want))
			}
		}

		if seen != len(live) {
			return fmt.Sprintf("%s sees %d of %d members", n.name, seen, len(live))
		}
	}

	return ""
}

func brief(x membership.Member) string {
	return fmt.Sprintf("%s %v, boot %s at %v, revision %d, stale %v",
		x.Name, x.State, x.Boot, x.Addr, x.Revision, x.Stale)
}

// same reports whether two views of a member agree.
func same(a, b membership.Member) bool {
	if a.State != b.State || a.Boot != b.Boot {
		return false
	}
	return !a.State.Up() || a.Addr == b.Addr && a.Revision == b.Revision && a.Stale == b.Stale &&
		reflect.DeepEqual(a.Attributes, b.Attributes)
}

// checkWatchReplays compares each live member's watch with its All.
func (w *world) checkWatchReplays() {
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, n := range w.up() {
		have := map[string]membership.Member{}
		for _, x := range n.run.All() {
			have[x.Name] = x
		}

		if !reflect.DeepEqual(have, n.run.view.Have) {
			w.t.Errorf("%s: All is %+v, and its watch brought %+v", n.name, have, n.run.view.Have)
		}

		for _, f := range n.run.view.Faults() {
			w.t.Errorf("%s: its watch: %s", n.name, f)
		}
	}
}
