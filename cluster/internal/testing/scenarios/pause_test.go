package scenarios

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// freezingRunner has containers that outlive their node. A command takes 900 ms, and fails if the container is frozen
// by then.
type freezingRunner struct {
	crash chan struct{} // ends one container

	mu       sync.Mutex
	frozen   map[string]bool
	commands []string // that have succeeded
}

func (f *freezingRunner) setFrozen(name string, frozen bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	delete(f.frozen, name)
	if frozen {
		f.frozen[name] = true
	}
}

func (f *freezingRunner) runContainer(ctx context.Context, r cluster.Running) error {
	name := r.MainName()
	if r.Image != "rigid" {
		r.PauseWith(func(_ context.Context, paused bool) error {
			if paused && r.Image == "stuck" {
				return errors.New("a process does not stop")
			}
			f.setFrozen(name, paused)
			return nil
		})
	}

	r.Agent.Started(func(ctx context.Context, e runner.Exec) error {
		retry.Sleep(ctx, 900*time.Millisecond)
		f.mu.Lock()
		defer f.mu.Unlock()

		if f.frozen[name] || e.Command[0] == "false" {
			return errors.New("no answer")
		}
		f.commands = append(f.commands, e.Command[0])
		return nil
	})

	select {
	case <-ctx.Done():
	case <-f.crash:
	}
	if errors.Is(context.Cause(ctx), runner.ErrNodeClosed) {
		return runner.ErrDetached
	}

	f.setFrozen(name, false)
	return nil
}

// pauseLab has a server, and a worker with the pod pausedKey.
type pauseLab struct {
	*simulation
	*freezingRunner
}

const pausedKey = "default/a"

func inPauseLab(t *testing.T, p workload.Pod, test func(*testing.T, pauseLab)) {
	f := &freezingRunner{frozen: map[string]bool{}}
	cfg := cluster.LocalConfig{Nodes: 1, Workers: 1}
	cfg.Node.Run = func(ctx context.Context, r cluster.Running) error {
		if r.Resumed && r.Image == "slow" {
			time.Sleep(5 * time.Second)
		}
		return runner.RunContainers(ctx, r, f.runContainer)
	}

	simulate(t, cfg, func(s *simulation) {
		f.crash = make(chan struct{})
		p.NodeSelector = onWorker
		must(s.Node("n1").Pods.Put(s.ctx, pausedKey, p))(s.t)

		time.Sleep(3500 * time.Millisecond)
		test(s.t, pauseLab{s, f})
	})
}

func (l pauseLab) table() *workload.Pods { return l.Node("n1").Pods }
func (l pauseLab) pause() error          { return l.table().Pause(l.ctx, pausedKey) }
func (l pauseLab) resume() error         { return l.table().Resume(l.ctx, pausedKey) }

func (l pauseLab) expect(frozen string, ready bool, restarts int) {
	l.t.Helper()
	p := l.pod(l.Node("n1"), pausedKey)

	l.freezingRunner.mu.Lock()
	defer l.freezingRunner.mu.Unlock()

	const format = "frozen %q, paused %v, ready %v, %d restarts"
	names := strings.Join(slices.Sorted(maps.Keys(l.frozen)), " ")
	got := fmt.Sprintf(format, names, p.Paused(), p.Status.Ready, p.Status.Restarts)
	if want := fmt.Sprintf(format, frozen, frozen != "", ready, restarts); got != want {
		l.t.Fatalf("%s; want %s: %q, %+v", got, want, p.Status.Message, p.Status.Pause)
	}
}

func (l pauseLab) refused(err, want error) {
	l.t.Helper()
	if !errors.Is(err, want) {
		l.t.Fatalf("the error is %v; want %v", err, want)
	}
}

// restlessProbe is nearly always in flight, and forgives nothing.
func restlessProbe() *workload.Probe {
	return &workload.Probe{Command: []string{"true"}, Period: 10 * time.Millisecond, Failures: 1}
}

func TestPausedPodFailsNoProbe(t *testing.T) {
	scale.Gate(t)

	side := workload.Container{Name: "side", Liveness: restlessProbe()}
	for frozen, others := range map[string][]workload.Container{"main": nil, "main side": {side}} {
		p := workload.Pod{Liveness: restlessProbe(), Readiness: restlessProbe(), Containers: others}
		inPauseLab(t, p, func(t *testing.T, l pauseLab) {
			check(t, errors.Join(l.resume(), l.pause(), l.pause()))
			l.expect(frozen, false, 0)

			s, command := l.Node("n1").Session(pausedKey), session.Command{Args: []string{"true"}}
			l.refused(s.Run(l.ctx, command, session.Streams{}), session.ErrPaused)
			l.refused(s.Start(l.ctx, "c", command), session.ErrPaused)
			l.refused(s.Signal(l.ctx, "c", 9), session.ErrPaused)
			l.refused(s.Remove(l.ctx, "c"), session.ErrPaused)

			for _, node := range []string{"n1", "w1"} {
				time.Sleep(2 * time.Second)
				check(t, l.Node(node).Close())
				must(l.Start(node))(t)
				time.Sleep(10 * time.Second)
				l.expect(frozen, false, 0)
			}

			check(t, errors.Join(l.resume(), l.resume()))
			l.expect("", true, 0)
			time.Sleep(5 * time.Second)
			l.expect("", true, 0)
		})
	}
}

func TestPauseOutlastsARunnerThatIsSlowToFindThePodAgain(t *testing.T) {
	scale.Gate(t)

	for frozen, others := range map[string][]workload.Container{"main": nil, "main side": {{Name: "side"}}} {
		inPauseLab(t, workload.Pod{Image: "slow", Containers: others}, func(t *testing.T, l pauseLab) {
			check(t, l.pause())
			check(t, l.Node("w1").Close())
			must(l.Start("w1"))(t)
			time.Sleep(10 * time.Second)
			l.expect(frozen, false, 0)

			// A resume that comes before the runner is done must reach the containers too.
			check(t, l.Node("w1").Close())
			must(l.Start("w1"))(t)
			check(t, l.resume())
			time.Sleep(10 * time.Second)
			l.expect("", true, 0)
		})
	}
}

func TestPauseDoesNotCountAgainstAStartupProbe(t *testing.T) {
	p := workload.Pod{Startup: &workload.Probe{Command: []string{"false"}, Period: time.Second, Failures: 10}}
	inPauseLab(t, p, func(t *testing.T, l pauseLab) {
		check(t, l.pause())
		time.Sleep(20 * time.Second)
		check(t, l.resume())

		time.Sleep(3 * time.Second)
		l.expect("", false, 0)
		time.Sleep(8 * time.Second)
		l.expect("", false, 1)
	})
}

func TestPauseThatFailsIsTakenBack(t *testing.T) {
	scale.Gate(t)

	for image, want := range map[string]string{"rigid": "cannot pause", "stuck": "does not stop"} {
		p := workload.Pod{Containers: []workload.Container{{Name: "side", Image: image}}}
		inPauseLab(t, p, func(t *testing.T, l pauseLab) {
			for range 2 {
				err := l.pause()
				if !strings.Contains(fmt.Sprint(err), want) ||
					errors.Is(err, errors.ErrUnsupported) != (image == "rigid") {
					t.Fatalf("pausing a %s container: %v", image, err)
				}
				l.expect("", true, 0)
			}
		})
	}
}

func TestPauseRefusesWhatCannotAnswer(t *testing.T) {
	inPauseLab(t, workload.Pod{}, func(t *testing.T, l pauseLab) {
		l.refused(l.table().Pause(l.ctx, "default/b"), raftstore.ErrNotFound)
		l.refused(l.table().Resume(l.ctx, "default/b"), raftstore.ErrNotFound)
		must(l.table().Put(l.ctx, "default/b", workload.Pod{Gates: []string{"wait"}}))(t)
		l.refused(l.table().Pause(l.ctx, "default/b"), cluster.ErrNotRunning)
		l.expect("", true, 0)
	})
}

func TestPauseLastsAsLongAsThePlacement(t *testing.T) {
	p := workload.Pod{Grace: time.Hour, PreStop: &workload.Hook{Command: []string{"goodbye"}}}
	inPauseLab(t, p, func(t *testing.T, l pauseLab) {
		check(t, l.pause())
		l.crash <- struct{}{}
		time.Sleep(2 * time.Second)
		l.expect("main", false, 1)

		must(l.table().Evict(l.ctx, pausedKey, "a test"))(t)
		time.Sleep(5 * time.Second)
		l.expect("", true, 0)
		if !slices.Equal(l.commands, []string{"goodbye"}) {
			t.Errorf("it has run %q; want its hook", l.commands)
		}
	})
}

// As after the restore of a backup from before the pause.
func TestPauseEndsIfItsRowForgetsIt(t *testing.T) {
	scale.Gate(t)

	inPauseLab(t, workload.Pod{Liveness: restlessProbe()}, func(t *testing.T, l pauseLab) {
		server := l.Node("n1")
		before := must(server.KV.Get(l.ctx, server.Pods.Prefix()+pausedKey))(t)
		check(t, l.pause())

		check(t, l.Node("w1").Close())
		must(server.KV.Put(l.ctx, before.Key, before.Value))(t)
		must(l.Start("w1"))(t)

		time.Sleep(10 * time.Second)
		l.expect("", true, 0)
		check(t, l.pause())
		l.expect("main", false, 0)
	})
}
