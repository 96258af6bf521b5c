// Package sessiontest holds real and pretended containers to the same rules of package session, so that a program
// which passes its tests on the pretended ones meets no surprise on the real ones.
package sessiontest

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"testing"
	"testing/fstest"
	"testing/iotest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// Check uses the commands and files of a new container. The container needs a writable root, and cat, echo, env, false,
// pwd, sleep and true. Check starts no subtest, so it may run in a testing/synctest bubble.
func Check(ctx context.Context, t *testing.T, s *session.Session) {
	c := &checker{t: t, ctx: ctx, s: s}

	c.checkFiles()
	c.checkArchives()
	c.checkListings()
	c.checkArranging()
	c.checkWatch()
	c.checkRun()
	c.checkStartedInput()
	c.checkSignals()
	c.checkOutputBound()
	c.checkCommandBound()
}

type checker struct {
	t   *testing.T
	ctx context.Context
	s   *session.Session
}

func commandOf(args ...string) session.Command { return session.Command{Args: args} }

// errHungUp is a failure, since only io.EOF itself is the end of an input.
var errHungUp = fmt.Errorf("the source has hung up: %w", io.EOF)

func cutInput() io.Reader {
	return io.MultiReader(strings.NewReader("half"), iotest.ErrReader(errHungUp))
}

func (c *checker) wantError(what string, err, want error) {
	c.t.Helper()
	if !errors.Is(err, want) {
		c.t.Fatalf("%s: %v; want %v", what, err, want)
	}
}

func (c *checker) wantExit(what string, err error, code int) {
	c.t.Helper()
	if exit, ok := errors.AsType[*state.ExitError](err); !ok || exit.Code != code {
		c.t.Errorf("%s: %#v; want the exit code %d", what, err, code)
	}
}

func (c *checker) wantField(err error, path string) {
	c.t.Helper()
	if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || field.Path != path {
		c.t.Errorf("%v; want an error for the field %s", err, path)
	}
}

func (c *checker) wantText(what, got, want string) {
	c.t.Helper()
	if got != want {
		c.t.Errorf("%s: %.200q; want %.200q", what, got, want)
	}
}

func (c *checker) writeText(path, text string) {
	c.t.Helper()
	c.wantError("writing "+path, c.s.WriteFile(c.ctx, path, strings.NewReader(text), session.WriteOptions{}), nil)
}

func (c *checker) wantFile(path, want string) {
	c.t.Helper()
	var got strings.Builder
	c.wantError("reading "+path, c.s.ReadFile(c.ctx, path, &got, session.ReadOptions{}), nil)
	c.wantText(path, got.String(), want)
}

func (c *checker) outputOf(command session.Command, input string) string {
	c.t.Helper()
	var out strings.Builder
	err := c.s.Run(c.ctx, command, session.Streams{Stdin: strings.NewReader(input), Stdout: &out})
	c.wantError(command.Args[0], err, nil)
	return out.String()
}

func (c *checker) checkFiles() {
	large := strings.Repeat("\x00\xff of many frames", 20_000)
	c.writeText("/work/deep/large", large)
	c.wantFile("/../work/deep/../deep/large", large)
	c.writeText("/work/empty", "")
	c.wantFile("/work/empty", "")

	c.writeText("/work/a", "first")
	err := c.s.WriteFile(c.ctx, "/work/a", strings.NewReader(large), session.WriteOptions{MaxBytes: 100_000})
	c.wantError("writing too much", err, session.ErrLimit)

	c.wantError("a source that fails", c.s.WriteFile(c.ctx, "/work/a", cutInput(), session.WriteOptions{}), errHungUp)
	c.wantFile("/work/a", "first")

	var out strings.Builder
	refused := map[string]error{"/work/a": session.ErrLimit, "/no": fs.ErrNotExist, "/work": fs.ErrInvalid}
	for path, want := range refused {
		c.wantError("reading "+path, c.s.ReadFile(c.ctx, path, &out, session.ReadOptions{MaxBytes: 4}), want)
	}
	c.wantText("the output of refused reads", out.String(), "")
}

func (c *checker) checkArchives() {
	var in, out bytes.Buffer
	archive := tar.NewWriter(&in)
	err := archive.AddFS(fstest.MapFS{
		"src":        {Mode: fs.ModeDir | 0o755},
		"src/main.c": {Mode: 0o644, Data: []byte("int main;")},
		"up":         {Mode: fs.ModeSymlink | 0o777, Data: []byte("../../../../work")},
	})
	c.wantError("making the archive", errors.Join(err, archive.Close()), nil)

	cut := bytes.NewReader(in.Bytes()[:700])
	c.wantError("a cut archive", c.s.CopyIn(c.ctx, "/cut", cut, session.WriteOptions{}), fs.ErrInvalid)
	c.wantError("what it has left", c.s.CopyOut(c.ctx, "/cut", io.Discard, session.ReadOptions{}), fs.ErrNotExist)

	c.wantError("CopyIn", c.s.CopyIn(c.ctx, "/one", &in, session.WriteOptions{}), nil)
	c.wantError("CopyOut", c.s.CopyOut(c.ctx, "/one", &out, session.ReadOptions{}), nil)
	c.wantError("CopyIn of that", c.s.CopyIn(c.ctx, "/two", &out, session.WriteOptions{}), nil)
	c.wantFile("/two/src/main.c", "int main;")
	c.wantFile("/two/up/a", "first")
}

func (c *checker) checkRun() {
	c.wantText("echo", c.outputOf(commandOf("echo", "$(POD_NAME)", "$$"), ""), "$(POD_NAME) $$\n")
	c.wantText("cat", c.outputOf(commandOf("cat"), "input"), "input")
	c.wantText("pwd", c.outputOf(session.Command{Args: []string{"pwd"}, WorkDir: "/work/deep"}, ""), "/work/deep\n")
	c.wantText("cat a", c.outputOf(session.Command{Args: []string{"cat", "a"}, WorkDir: "/work"}, ""), "first")

	env := c.outputOf(session.Command{Args: []string{"env"}, Env: map[string]string{"WORD": "a=$(POD_NAME)"}}, "")
	if !strings.Contains(env, "WORD=a=$(POD_NAME)\n") {
		c.t.Errorf("the variables are %q", env)
	}

	nowhere := session.Command{Args: []string{"true"}, WorkDir: "/nowhere"}
	c.wantExit("false", c.s.Run(c.ctx, commandOf("false"), session.Streams{}), 1)
	c.wantExit("a missing program", c.s.Run(c.ctx, commandOf("missing"), session.Streams{}), 126)
	c.wantExit("a missing directory", c.s.Run(c.ctx, nowhere, session.Streams{}), 126)
	c.wantError("an input that fails", c.s.Run(c.ctx, commandOf("cat"), session.Streams{Stdin: cutInput()}), errHungUp)
}

// cancelOnWrite leaves a call at its first output.
type cancelOnWrite context.CancelFunc

func (cancel cancelOnWrite) Write(p []byte) (int, error) {
	cancel()
	return len(p), nil
}

func (c *checker) checkStartedInput() {
	cat := session.Command{Args: []string{"cat"}, OpenStdin: true}
	c.wantExit("starting a missing program", c.s.Start(c.ctx, "cat", commandOf("missing")), 126)
	c.wantError("Start", c.s.Start(c.ctx, "cat", cat), nil)
	c.wantError("the same again", c.s.Start(c.ctx, "cat", cat), nil)
	c.wantError("another with that ID", c.s.Start(c.ctx, "cat", commandOf("true")), fs.ErrExist)

	// The first caller's input never ends, so its leaving must not close the command's.
	endless, end := io.Pipe()
	defer end.Close()
	leaving, leave := context.WithCancel(c.ctx)
	defer leave()

	input := io.MultiReader(strings.NewReader("a"), endless)
	first := session.AttachOptions{Stdin: input, CloseStdin: true, Stdout: cancelOnWrite(leave)}
	next, err := c.s.Attach(leaving, "cat", first)
	c.wantError("leaving", err, context.Canceled)

	var out strings.Builder
	second := session.AttachOptions{Offset: next, Stdin: strings.NewReader("bc"), CloseStdin: true, Stdout: &out}
	next, err = c.s.Attach(c.ctx, "cat", second)
	c.wantError("attaching again", err, nil)
	c.wantText("the rest, and the next offset", fmt.Sprint(out.String(), next), "bc3")

	_, err = c.s.Attach(c.ctx, "cat", session.AttachOptions{Offset: 4})
	c.wantField(err, "Offset")

	c.wantError("Remove", c.s.Remove(c.ctx, "cat"), nil)
	c.wantError("Remove again", c.s.Remove(c.ctx, "cat"), nil)
	_, err = c.s.Attach(c.ctx, "cat", session.AttachOptions{})
	c.wantError("attaching to a removed command", err, session.ErrNoCommand)
}

func (c *checker) checkSignals() {
	c.wantError("Start", c.s.Start(c.ctx, "nap", commandOf("sleep", "3600")), nil)
	_, err := c.s.Attach(c.ctx, "nap", session.AttachOptions{NoWait: true})
	c.wantError("NoWait", err, nil)
	_, err = c.s.Attach(c.ctx, "nap", session.AttachOptions{Stdin: strings.NewReader("x")})
	c.wantField(err, "Stdin")

	c.wantError("Signal", c.s.Signal(c.ctx, "nap", 15), nil)
	_, err = c.s.Attach(c.ctx, "nap", session.AttachOptions{})
	c.wantExit("after the signal", err, 143)
	c.wantError("Signal after the end", c.s.Signal(c.ctx, "nap", 9), nil)
	c.wantError("Signal for no command", c.s.Signal(c.ctx, "none", 9), session.ErrNoCommand)

	all, err := c.s.Commands(c.ctx)
	if err != nil || len(all) != 1 || all[0].ID != "nap" || all[0].Code != 143 || all[0].Ended.IsZero() {
		c.t.Errorf("Commands: %+v, %v", all, err)
	}
	c.wantError("Remove", c.s.Remove(c.ctx, "nap"), nil)
}

func (c *checker) checkOutputBound() {
	const kept = 4 << 10
	var numbers strings.Builder
	for i := range 10_000 {
		fmt.Fprintln(&numbers, i)
	}
	c.writeText("/numbers", numbers.String())

	loud := session.Command{Args: []string{"cat", "/numbers"}, MaxOutput: kept}
	c.wantError("Start", c.s.Start(c.ctx, "loud", loud), nil)

	next, err := c.s.Attach(c.ctx, "loud", session.AttachOptions{})
	for errors.Is(err, session.ErrDropped) {
		next, err = c.s.Attach(c.ctx, "loud", session.AttachOptions{Offset: next})
	}
	c.wantError("following to the end", err, nil)

	var out strings.Builder
	next, err = c.s.Attach(c.ctx, "loud", session.AttachOptions{Stdout: &out})
	c.wantError("reading from the beginning", err, session.ErrDropped)
	_, err = c.s.Attach(c.ctx, "loud", session.AttachOptions{Offset: next, Stdout: &out})
	c.wantError("reading what is left", err, nil)
	c.wantText("what is left", out.String(), numbers.String()[numbers.Len()-kept:])
	c.wantError("Remove", c.s.Remove(c.ctx, "loud"), nil)
}

func (c *checker) checkCommandBound() {
	for i := range session.MaxCommands {
		c.wantError("Start", c.s.Start(c.ctx, fmt.Sprint(i), commandOf("true")), nil)
	}

	c.wantError("one too many", c.s.Start(c.ctx, "more", commandOf("true")), session.ErrLimit)
	c.wantError("Remove", c.s.Remove(c.ctx, "0"), nil)
	c.wantError("in its place", c.s.Start(c.ctx, "more", commandOf("true")), nil)
}
