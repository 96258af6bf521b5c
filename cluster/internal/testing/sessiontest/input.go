package sessiontest

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"sync"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// CheckInput uses Send, Resize and Describe in a container like that of [Check]. It waits for 5 s.
func CheckInput(ctx context.Context, t *testing.T, s *session.Session) {
	c := &checker{t: t, ctx: ctx, s: s}

	c.checkSend()
	c.checkConcurrentSends()
	c.checkRefusedInput()
	c.checkResizeAndDescribe()
}

func (c *checker) wantSend(id, data string, end bool, want error) {
	c.t.Helper()
	n, err := c.s.Send(c.ctx, id, []byte(data), end)
	c.wantError("Send to "+id, err, want)
	if want == nil && n != len(data) || want != nil && n != 0 {
		c.t.Errorf("%s has taken %d of %d bytes, with the error %v", id, n, len(data), err)
	}
}

func (c *checker) checkSend() {
	c.wantSend("cat", "x", false, session.ErrNoCommand)
	c.wantError("Start", c.s.Start(c.ctx, "cat", session.Command{Args: []string{"cat"}, OpenStdin: true}), nil)
	for i := range 10 {
		c.wantSend("cat", fmt.Sprint(i), false, nil)
	}

	large := strings.Repeat("\x00\xff of two calls", 70_000)
	c.wantSend("cat", large, true, nil)

	var out strings.Builder
	_, err := c.s.Attach(c.ctx, "cat", session.AttachOptions{Stdout: &out})
	c.wantError("Attach", err, nil)
	c.wantText("the output", out.String(), "0123456789"+large)

	c.wantSend("cat", "x", false, session.ErrEnded)
	c.wantError("Remove", c.s.Remove(c.ctx, "cat"), nil)
}

func (c *checker) checkConcurrentSends() {
	const letters, page = "abcdefghijklmnopqrstuvwxyz", 4 << 10
	c.wantError("Start", c.s.Start(c.ctx, "cat", session.Command{Args: []string{"cat"}, OpenStdin: true}), nil)

	var senders sync.WaitGroup
	for letter := range strings.SplitSeq(letters, "") {
		senders.Go(func() { c.wantSend("cat", strings.Repeat(letter, page), false, nil) })
	}
	senders.Wait()
	c.wantSend("cat", "", true, nil)

	var out strings.Builder
	_, err := c.s.Attach(c.ctx, "cat", session.AttachOptions{Stdout: &out})
	c.wantError("Attach", err, nil)
	for letter := range strings.SplitSeq(letters, "") {
		if !strings.Contains(out.String(), strings.Repeat(letter, page)) {
			c.t.Errorf("the input of %q is mixed with another", letter)
		}
	}

	c.wantError("Remove", c.s.Remove(c.ctx, "cat"), nil)
}

func (c *checker) checkRefusedInput() {
	nap := commandOf("sleep", "3600")
	c.wantError("Start", c.s.Start(c.ctx, "closed", nap), nil)
	c.wantSend("closed", "x", false, session.ErrNoInput)
	c.wantField(c.s.Resize(c.ctx, "closed", workload.TerminalSize{Width: 1, Height: 1}), "id")
	c.wantError("Remove", c.s.Remove(c.ctx, "closed"), nil)

	nap.OpenStdin = true
	c.wantError("Start", c.s.Start(c.ctx, "deaf", nap), nil)
	n, err := c.s.Send(c.ctx, "deaf", make([]byte, 2<<20), true)
	c.wantError("Send to a command that does not read", err, session.ErrInputFull)
	if n == 0 || n > 1<<20 {
		c.t.Errorf("its input has taken %d bytes", n)
	}

	c.wantSend("deaf", "", true, nil)
	c.wantSend("deaf", "", true, nil)
	c.wantSend("deaf", "x", false, session.ErrNoInput)
	c.wantError("Remove", c.s.Remove(c.ctx, "deaf"), nil)
}

func (c *checker) checkResizeAndDescribe() {
	size := workload.TerminalSize{Width: 101, Height: 33}
	given := session.Command{
		Args:      []string{"cat"},
		Env:       map[string]string{"LONG": strings.Repeat("<", 100_000)},
		WorkDir:   "/",
		TTY:       true,
		Size:      size,
		MaxOutput: 1 << 20,
	}
	c.wantError("Start", c.s.Start(c.ctx, "terminal", given), nil)
	c.wantError("Resize", c.s.Resize(c.ctx, "terminal", size), nil)

	c.wantSend("terminal", "", true, nil)
	_, err := c.s.Attach(c.ctx, "terminal", session.AttachOptions{})
	c.wantError("Attach after Ctrl-D", err, nil)
	c.wantError("Resize after the end", c.s.Resize(c.ctx, "terminal", size), session.ErrEnded)

	if got, err := c.s.Describe(c.ctx, "terminal"); err != nil || !reflect.DeepEqual(got, given) {
		c.t.Errorf("Describe: %.80v, %v", got, err)
	}

	c.wantError("Remove", c.s.Remove(c.ctx, "terminal"), nil)
	_, err = c.s.Describe(c.ctx, "terminal")
	c.wantError("Describe after Remove", err, session.ErrNoCommand)
}
