package session_test

import (
	"errors"
	"io"
	"io/fs"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func errorOf[T any](_ T, err error) error { return err }

func TestBadArgumentsNameTheirFieldAndReachNoBackend(t *testing.T) {
	ctx, input, ls := t.Context(), strings.NewReader(""), []string{"ls"}
	s := session.New(func(string) session.Backend {
		t.Error("the backend is asked")
		return session.Backend{}
	})
	run := func(c session.Command) error { return s.Run(ctx, c, session.Streams{}) }
	attach := func(opts session.AttachOptions) error { return errorOf(s.Attach(ctx, "a", opts)) }

	for i, c := range []struct {
		field string
		err   error
	}{
		{"Args", run(session.Command{})},
		{"Args[1]", run(session.Command{Args: []string{"ls", "\xff"}})},
		{"Command", run(session.Command{Args: make([]string, 1<<20)})},
		{"Env", run(session.Command{Args: ls, Env: map[string]string{"A=secret": ""}})},
		{"Env[A]", run(session.Command{Args: ls, Env: map[string]string{"A": "secret\x00"}})},
		{"WorkDir", run(session.Command{Args: ls, WorkDir: "work"})},
		{"User", run(session.Command{Args: ls, User: "a:"})},
		{"User", run(session.Command{Args: ls, User: "a:b:c"})},
		{"MaxOutput", s.Start(ctx, "a", session.Command{Args: ls, MaxOutput: 1})},
		{"id", s.Start(ctx, "a/../b", session.Command{Args: ls})},
		{"id", s.Remove(ctx, "")},
		{"signal", s.Signal(ctx, "a", 0)},
		{"Size", run(session.Command{Args: ls, Size: workload.TerminalSize{Width: 1, Height: 1}})},
		{"Size", run(session.Command{Args: ls, TTY: true, Size: workload.TerminalSize{Width: 1}})},
		{"size", s.Resize(ctx, "a", workload.TerminalSize{})},
		{"id", errorOf(s.Send(ctx, "", nil, true))},
		{"id", errorOf(s.Describe(ctx, "../a"))},
		{"Offset", attach(session.AttachOptions{Offset: -1})},
		{"NoWait", attach(session.AttachOptions{NoWait: true, Stdin: input})},
		{"CloseStdin", attach(session.AttachOptions{CloseStdin: true})},
		{"content", s.WriteFile(ctx, "/a", nil, session.WriteOptions{})},
		{"Mode", s.WriteFile(ctx, "/a", input, session.WriteOptions{Mode: fs.ModeSetuid})},
		{"dir", s.CopyIn(ctx, strings.Repeat("/a", 3000), input, session.WriteOptions{})},
		{"path", s.ReadFile(ctx, "/a\x00", io.Discard, session.ReadOptions{})},
		{"to", s.CopyOut(ctx, "/", nil, session.ReadOptions{})},
		{"MaxBytes", s.CopyOut(ctx, "/", io.Discard, session.ReadOptions{MaxBytes: -1})},
		{"Attributes", s.WriteFile(ctx, "/a", input, session.WriteOptions{Attributes: &map[string]string{"trusted.a": ""}})},
		{"Depth", errorOf(s.Stat(ctx, "/", session.FileOptions{Depth: -1}))},
		{"Owner", s.Mkdir(ctx, "/a", session.FileOptions{Owner: ":"})},
		{"to", s.Rename(ctx, "/a", "b", session.FileOptions{})},
		{"path", s.RemoveAll(ctx, "", session.FileOptions{})},
		{"name", errorOf(s.Snapshot(ctx, "", session.SnapshotOptions{}))},
	} {
		field, ok := errors.AsType[*clusterparts.FieldError](c.err)
		if !ok || field.Path != c.field || strings.Contains(c.err.Error(), "secret") {
			t.Errorf("case %d: %v; want an error for %s", i, c.err, c.field)
		}
	}
}

func TestRunnerThatOffersNothingRefusesEachCall(t *testing.T) {
	ctx, input, ls := t.Context(), strings.NewReader(""), session.Command{Args: []string{"ls"}, User: "nobody"}
	var s session.Session

	for i, err := range []error{
		s.Run(ctx, ls, session.Streams{}),
		s.Start(ctx, "a", ls),
		errorOf(s.Attach(ctx, "a", session.AttachOptions{})),
		errorOf(s.Send(ctx, "a", nil, true)),
		errorOf(s.Describe(ctx, "a")),
		s.Resize(ctx, "a", workload.TerminalSize{Width: 1, Height: 1}),
		s.Signal(ctx, "a", 9),
		s.Remove(ctx, "a"),
		errorOf(s.Commands(ctx)),
		s.WriteFile(ctx, "/a", input, session.WriteOptions{}),
		s.ReadFile(ctx, "/a", io.Discard, session.ReadOptions{}),
		s.CopyIn(ctx, "/a", input, session.WriteOptions{}),
		s.CopyOut(ctx, "/a", io.Discard, session.ReadOptions{}),
		errorOf(s.Snapshot(ctx, "a", session.SnapshotOptions{})),
	} {
		if !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("call %d: %v", i, err)
		}
	}
}
