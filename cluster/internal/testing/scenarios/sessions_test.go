package scenarios

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/sessiontest"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// sessionSite is the server n1, the worker w1 and a client, with pretended containers.
type sessionSite struct {
	*tokenSite
	client *remote.Client
	worker cluster.Config
}

func atSessionSite(t *testing.T, test func(*sessionSite)) {
	t.Helper()
	atTokenSite(t, func(site *tokenSite) {
		containers := &runnertest.Containers{
			Programs: map[string]runnertest.Program{"count": countSeconds},
			Images:   map[string]fs.FS{"base": fstest.MapFS{"etc/motd": {Data: []byte("hello ")}}},
		}
		defer containers.Close()
		defer site.closeAll()

		s := &sessionSite{tokenSite: site}
		s.ctx = s.limited(time.Hour)
		server := s.config("n1", cluster.NewCluster)
		server.Run = containers.Run
		tune := server.Tune
		server.Tune = func(p *cluster.Parts) {
			tune(p)
			p.Store.Permissions = raftstore.Permissions{
				{Name: "n1", Write: []string{""}},
				{Name: "tool", Write: []string{""}, ClientOnly: true},
				{Name: "viewer", Read: []string{""}, ClientOnly: true},
			}
		}
		n1 := s.start(server)

		token, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.WorkerRole})
		s.worker = s.config("w1", token, "n1")
		s.worker.Run = containers.Run
		check(s.t, s.start(s.worker).WaitReady(s.ctx))

		token, _ = s.createToken(n1, cluster.TokenOptions{Role: cluster.ClientRole, Name: "tool"})
		s.client = must(s.openClient(token, "n1"))(s.t)
		test(s)
	})
}

// countSeconds prints ten digits, one a second, the odd ones to standard error.
func countSeconds(ctx context.Context, p *runnertest.Process) error {
	for i := 0; i < 10 && retry.Sleep(ctx, time.Second); i++ {
		fmt.Fprint([]io.Writer{p.Stdout, p.Stderr}[i%2], i)
	}
	return ctx.Err()
}

// startOn returns the client's session of a new pod.
func (s *sessionSite) startOn(node, key, image string) *session.Session {
	s.t.Helper()
	pod := workload.Pod{Image: image, NodeSelector: clusterparts.Labels{clusterparts.LabelHostname: node}}
	must(s.client.Pods.Put(s.ctx, key, pod))(s.t)
	must(s.client.Pods.Wait(s.ctx, key))(s.t)
	return s.client.Session(key)
}

func TestSessionsReachServersAndWorkersFromNodesAndClients(t *testing.T) {
	scale.Gate(t)

	atSessionSite(t, func(s *sessionSite) {
		for _, node := range []string{"n1", "w1"} {
			sessiontest.Check(s.ctx, s.t, s.startOn(node, "client/"+node, "base"))

			s.startOn(node, "node/"+node, "base")
			sessiontest.Check(s.ctx, s.t, s.nodes["n1"].Session("node/"+node))
			sessiontest.CheckInput(s.ctx, s.t, s.startOn(node, "input/"+node, "base"))
		}
	})
}

func TestAttachGoesOnAtItsOffsetAfterTheWorkerRestarts(t *testing.T) {
	atSessionSite(t, func(s *sessionSite) {
		box := s.startOn("w1", "default/box", "base")
		check(s.t, box.Start(s.ctx, "count", session.Command{Args: []string{"count"}}))

		var stdout, stderr strings.Builder
		worker := s.nodes["w1"]
		time.AfterFunc(3500*time.Millisecond, func() { worker.Close() })
		next, err := box.Attach(s.ctx, "count", session.AttachOptions{Stdout: &stdout, Stderr: &stderr})
		if next != 3 || !errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, state.ErrNotRunning) {
			s.t.Fatalf("the worker ends after three bytes, and Attach returns %d, %v", next, err)
		}

		s.close("w1")
		_, err = box.Commands(s.ctx)
		expectError(s.t, "while the worker is away", err, io.ErrUnexpectedEOF)

		s.start(s.worker)
		s.within(time.Minute, "the command ends", func() bool {
			rest := session.AttachOptions{Offset: next, Stdout: &stdout, Stderr: &stderr}
			next, err = box.Attach(s.ctx, "count", rest)
			return err == nil
		})

		if stdout.String() != "02468" || stderr.String() != "13579" || next != 10 {
			s.t.Errorf("the output is %q and %q, up to %d", &stdout, &stderr, next)
		}
	})
}

func TestPretendedContainerIsPausedSavedAndRestored(t *testing.T) {
	atSessionSite(t, func(s *sessionSite) {
		box := s.startOn("w1", "default/box", "base")
		check(s.t, box.Start(s.ctx, "count", session.Command{Args: []string{"count"}}))
		check(s.t, s.client.Pods.Pause(s.ctx, "default/box"))

		time.Sleep(time.Minute)
		cat := session.Command{Args: []string{"cat", "/etc/motd", "/saved"}}
		expectError(s.t, "a command while paused", box.Run(s.ctx, cat, session.Streams{}), session.ErrPaused)
		if all := must(box.Commands(s.ctx))(s.t); all[0].Written > 0 {
			s.t.Errorf("a paused command has written: %+v", all)
		}

		check(s.t, box.WriteFile(s.ctx, "/saved", strings.NewReader("again"), session.WriteOptions{}))
		_, err := box.Snapshot(s.ctx, "saved:1", session.SnapshotOptions{MaxBytes: 1})
		expectError(s.t, "a snapshot that is too large", err, session.ErrLimit)
		image := must(box.Snapshot(s.ctx, "saved:1", session.SnapshotOptions{}))(s.t)

		check(s.t, s.client.Pods.Resume(s.ctx, "default/box"))
		if next := must(box.Attach(s.ctx, "count", session.AttachOptions{}))(s.t); next != 10 {
			s.t.Errorf("the resumed command has written %d bytes", next)
		}

		var out strings.Builder
		check(s.t, s.startOn("n1", "default/copy", image).Run(s.ctx, cat, session.Streams{Stdout: &out}))
		if out.String() != "hello again" {
			s.t.Errorf("the copy has %q", &out)
		}
	})
}

func TestSessionSaysWhyItCannotReachAContainer(t *testing.T) {
	atSessionSite(t, func(s *sessionSite) {
		box := s.startOn("w1", "default/box", "base")
		read := func(from *session.Session) error {
			return from.ReadFile(s.ctx, "/etc/motd", io.Discard, session.ReadOptions{})
		}

		token, _ := s.createToken(s.nodes["n1"], cluster.TokenOptions{Role: cluster.ClientRole, Name: "viewer"})
		viewer := must(s.openClient(token, "n1"))(s.t)
		expectError(s.t, "a viewer", read(viewer.Session("default/box")), raftstore.ErrDenied)
		expectError(s.t, "no pod", read(s.client.Session("default/none")), raftstore.ErrNotFound)

		must(s.client.Pods.Put(s.ctx, "default/waits", workload.Pod{Image: "unknown"}))(s.t)
		time.Sleep(time.Second)
		expectError(s.t, "no image", read(s.client.Session("default/waits")), state.ErrNotRunning)

		for from, field := range map[*session.Session]string{
			s.client.Session("box"):                  "podKey",
			box.Container("other"):                   "Container",
			box.Container(strings.Repeat("x", 9999)): "Container",
		} {
			if err := read(from); !isFieldErrorFor(err, field) {
				s.t.Errorf("%v; want an error for %s", err, field)
			}
		}

		s.startOn("n1", "default/theirs", "base")
		if err := read(s.nodes["w1"].Session("default/theirs")); err == nil {
			s.t.Error("a worker reads a file of another node's pod")
		}
	})
}

func TestStalledUploadEndsWithItsPodOrItsClient(t *testing.T) {
	scale.Gate(t)

	atSessionSite(t, func(s *sessionSite) {
		stalled, end := io.Pipe()
		defer end.Close()

		box := s.startOn("w1", "default/a", "base")
		time.AfterFunc(time.Minute, func() { _, _ = s.client.Pods.Delete(s.ctx, "default/a") })
		expectError(s.t, "deleted", box.WriteFile(s.ctx, "/f", stalled, session.WriteOptions{}), state.ErrNotRunning)

		box = s.startOn("w1", "default/b", "base")
		time.AfterFunc(time.Minute, func() { s.client.Close() })
		expectError(s.t, "closed", box.WriteFile(s.ctx, "/f", stalled, session.WriteOptions{}), clusterparts.ErrClosed)

		err := s.nodes["n1"].Session("default/b").ReadFile(s.ctx, "/f", io.Discard, session.ReadOptions{})
		expectError(s.t, "the file of that upload", err, fs.ErrNotExist)
	})
}

func TestPretendedProgramsListenLogWriteAndExit(t *testing.T) {
	serveOnce := func(ctx context.Context, p *runnertest.Process) error {
		if err := p.WriteFile(ctx, "ready", nil); err != nil {
			return err
		}

		l, err := p.Listen("http")
		if err != nil {
			return err
		}
		if _, err := l.Accept(); err != nil {
			return err
		}

		fmt.Fprintln(p.Stdout, p.Args[1], p.Pod.Name)
		return &state.ExitError{Code: 7}
	}

	containers := &runnertest.Containers{Programs: map[string]runnertest.Program{"serve": serveOnce}}
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: containers.Run}}, func(s *simulation) {
		n := s.Node("n1")
		must(n.Pods.Put(s.ctx, "default/once", workload.Pod{
			Command:   []string{"/bin/serve", "$(WORD)"},
			Env:       map[string]string{"WORD": "bye"},
			WorkDir:   "/work",
			Ports:     []clusterparts.PodPort{{Name: "http", Port: 8080}},
			Readiness: &workload.Probe{Command: []string{"cat", "/work/ready"}},
			Restart:   workload.Never,
		}))(s.t)
		must(n.Pods.Wait(s.ctx, "default/once"))(s.t)

		must(n.DialPod(s.ctx, "default/once", 8080))(s.t).Close()
		s.within(time.Minute, "the pod ends", func() bool { return s.pod(n, "default/once").Finished() })

		log := must(n.Logs(s.ctx, "default/once", cluster.LogOptions{}))(s.t)
		defer log.Close()

		text, exit := must(io.ReadAll(log))(s.t), s.pod(n, "default/once").Status.Exit
		if string(text) != "bye once\n" || exit.Code != 7 {
			s.t.Errorf("the log has %q, and the exit is %+v", text, exit)
		}
	})
}

func TestRunnerHearsOnceThatItsPodIsTaken(t *testing.T) {
	heard := make(chan string, 9)
	run := func(ctx context.Context, r cluster.Running) error {
		r.Agent.(interface{ OnTake(func()) }).OnTake(func() { heard <- r.Key() })
		<-ctx.Done()
		return nil
	}

	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: run}}, func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/pool", workload.Set{Replicas: 2})
		pod := must(n.Sets.Take(s.ctx, "default/pool", workload.TakeOptions{}))(s.t)
		time.Sleep(time.Second)
		must(n.Pods.SetExpiry(s.ctx, pod.Key(), time.Now().Add(time.Hour)))(s.t)
		time.Sleep(time.Second)

		if calls := len(heard); calls != 1 || <-heard != pod.Key() {
			s.t.Errorf("%d calls; want one, for %s", calls, pod.Key())
		}
	})
}
