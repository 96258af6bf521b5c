package scenarios

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// expectSequence fails the test unless the text is whole lines with consecutive numbers, and returns the first and the
// last.
func expectSequence(t *testing.T, text string) (first, last int) {
	t.Helper()
	for line := range strings.Lines(text) {
		number, err := strconv.Atoi(strings.TrimSpace(line))
		if err != nil || last != 0 && number != last+1 || !strings.HasSuffix(line, "\n") {
			t.Fatalf("after %d comes %q", last, line)
		}
		last = number
		if first == 0 {
			first = number
		}
	}

	return first, last
}

func pinnedToN1(p workload.Pod) workload.Pod {
	p.NodeSelector = clusterparts.Labels{clusterparts.LabelHostname: "n1"}
	return p
}

func (s *simulation) readLog(n *cluster.Node, key string, opts cluster.LogOptions) string {
	s.t.Helper()
	log := must(n.Logs(s.ctx, key, opts))(s.t)
	defer log.Close()
	return string(must(io.ReadAll(log))(s.t))
}

func TestLogsAcrossRotationAndRestarts(t *testing.T) {
	scale.Gate(t)

	const runs, lines, width = 3, 400, 41
	count := func(_ context.Context, r cluster.Running) error {
		for i := range lines {
			fmt.Fprintf(r.Log, "%*d\n", width-1, r.Status.Restarts*lines+i+1)
			if i%20 == 0 {
				time.Sleep(20 * time.Millisecond)
			}
		}

		if r.Status.Restarts < runs-1 {
			return errors.New("once more")
		}

		return nil
	}

	dir, tune := t.TempDir(), func(p *cluster.Parts) { p.LogFileSize, p.LogFiles = 4<<10, 3 }
	simulate(t, cluster.LocalConfig{Dir: dir, Node: cluster.Config{Run: count, Tune: tune}}, func(s *simulation) {
		must(s.Node("n2").Pods.Put(s.ctx, "default/counter", pinnedToN1(workload.Pod{Restart: workload.OnFailure})))(t)
		first, last := expectSequence(t, s.readLog(s.Node("n2"), "default/counter", cluster.LogOptions{Follow: true}))
		if first != 1 || last != runs*lines {
			t.Errorf("the follower got the lines %d to %d", first, last)
		}

		files := must(filepath.Glob(filepath.Join(dir, "n1", "pods", "default_counter", "log*")))(t)
		check(t, s.Node("n1").Close())
		check(t, must(s.Start("n1"))(t).WaitReady(s.ctx))

		for _, n := range s.Nodes() {
			kept := s.readLog(n, "default/counter", cluster.LogOptions{})
			_, last := expectSequence(t, kept)
			if last != runs*lines || len(kept)%width != 0 || len(kept) < 8<<10-width || len(kept) > 13<<10 ||
				len(files) != 3 {
				t.Errorf("%s reads %d bytes up to line %d from %v", n.Name(), len(kept), last, files)
			}

			for _, tail := range []int{1, 2, 150, len(kept) / width, 5000} {
				want := kept[max(len(kept)-tail*width, 0):]
				got := s.readLog(n, "default/counter", cluster.LogOptions{Tail: tail, Follow: tail == 2})
				if got != want {
					t.Errorf("a tail of %d has %d bytes, want %d", tail, len(got), len(want))
				}
			}
		}
	})
}

func TestPreviousLogOutlastsARunThatCannotStart(t *testing.T) {
	scale.Gate(t)

	failThenWait := func(_ context.Context, r cluster.Running) error {
		if r.Status.Restarts > 0 {
			return runner.ErrWaiting
		}
		fmt.Fprintln(r.Log, "why it has failed")
		return errors.New("failed")
	}

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: failThenWait}}, func(s *simulation) {
		must(s.Node("n1").Pods.Put(s.ctx, "default/a", pinnedToN1(workload.Pod{})))(t)
		time.Sleep(5 * time.Second)

		got := s.readLog(s.Node("n1"), "default/a", cluster.LogOptions{Previous: true})
		if got != "why it has failed\n" {
			t.Errorf("the previous log is %q", got)
		}
	})
}

func greetInLog(ctx context.Context, r cluster.Running) error {
	if ctx.Err() == nil {
		fmt.Fprintln(r.Log, "hello", r.Image)
		<-ctx.Done()
		fmt.Fprint(r.Log, "goodbye")
	}
	return nil
}

func TestFollowerTellsABreakFromTheEnd(t *testing.T) {
	scale.Gate(t)

	type follower struct {
		*simulation
		log    io.Closer
		cancel func()
	}

	for name, c := range map[string]struct {
		happen func(follower)
		want   error
	}{
		"deleted":       {func(f follower) { must(f.Node("n2").Pods.Delete(f.ctx, "default/greeter"))(f.t) }, nil},
		"moved":         {func(f follower) { _ = f.Node("n2").Drain(f.ctx, "n1") }, cluster.ErrPodMoved},
		"cut off":       {func(f follower) { f.Partition("n1") }, io.ErrUnexpectedEOF},
		"server closed": {func(f follower) { f.Node("n1").Close() }, io.ErrUnexpectedEOF},
		"client closed": {func(f follower) { f.Node("n2").Close() }, clusterparts.ErrClosed},
		"canceled":      {func(f follower) { f.cancel() }, context.Canceled},
		"closed":        {func(f follower) { f.log.Close() }, fs.ErrClosed},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: greetInLog}}, func(s *simulation) {
				ctx, cancel := context.WithCancel(s.ctx)
				defer cancel()

				must(s.Node("n2").Pods.Put(ctx, "default/greeter", pinnedToN1(workload.Pod{Image: "v1"})))(s.t)
				log := must(s.Node("n2").Logs(ctx, "default/greeter", cluster.LogOptions{Follow: true}))(s.t)
				defer log.Close()

				lines := bufio.NewReader(log)
				if line := must(lines.ReadString('\n'))(s.t); line != "hello v1\n" {
					s.t.Errorf("the first line is %q", line)
				}

				began, quiet := time.Now(), 7*time.Second // longer than Failover: a quiet pod is no break
				time.AfterFunc(quiet, func() { c.happen(follower{s, log, cancel}) })
				rest, err := io.ReadAll(lines)

				took := time.Since(began)
				if !errors.Is(err, c.want) || errors.Is(err, io.EOF) || took < quiet || took > quiet+6*time.Second {
					s.t.Errorf("after %v it ends with %v, want %v", took, err, c.want)
				}
				if c.want == nil && string(rest) != "goodbye" {
					s.t.Errorf("its last words are %q", rest)
				}
			})
		})
	}
}

func TestLogsOfPodsThatAreNotThere(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: greetInLog}}, func(s *simulation) {
		n := s.Node("n1")
		for _, key := range []string{
			"", "web", "default/", "../web", "default/..", "default/../../store", "default/a/b", `default/a\b`,
		} {
			if _, err := n.Logs(s.ctx, key, cluster.LogOptions{}); !isFieldErrorFor(err, "podKey") {
				t.Errorf("%q: %v", key, err)
			}
		}

		if _, err := n.Logs(s.ctx, "default/web", cluster.LogOptions{Tail: -1}); !isFieldErrorFor(err, "Tail") {
			t.Errorf("a negative Tail: %v", err)
		}

		_, err := n.Logs(s.ctx, "default/web", cluster.LogOptions{Follow: true})
		if !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("an unknown pod: %v", err)
		}

		for _, version := range []string{"v1", "v2"} { // the second has the directory of the first
			check(t, n.Cordon(s.ctx, "n1"))
			time.Sleep(time.Second)
			must(n.Pods.Put(s.ctx, "default/web", workload.Pod{Image: version}))(t)
			if log := s.readLog(n, "default/web", cluster.LogOptions{}); log != "" {
				t.Errorf("a pod without a node has the log %q", log)
			}

			time.AfterFunc(time.Second, func() { n.Uncordon(s.ctx, "n1") })
			time.AfterFunc(2*time.Second, func() { n.Pods.Delete(s.ctx, "default/web") })

			log := s.readLog(n, "default/web", cluster.LogOptions{Follow: true})
			if log != "hello "+version+"\ngoodbye" {
				t.Errorf("the log of %s is %q", version, log)
			}
		}
	})
}

func isFieldErrorFor(err error, path string) bool {
	field, typed := errors.AsType[*clusterparts.FieldError](err)
	return typed && field.Path == path
}

func TestLogSettingsAreValidated(t *testing.T) {
	for path, tune := range map[string]func(*cluster.Parts){
		"LogFileSize": func(p *cluster.Parts) { p.LogFileSize = 0 },
		"LogFiles":    func(p *cluster.Parts) { p.LogFiles = 1 },
	} {
		_, err := cluster.Open(cluster.Config{Name: "n1", Dir: t.TempDir(), Tune: tune})
		if !isFieldErrorFor(err, path) {
			t.Errorf("%s: %v", path, err)
		}
	}
}
