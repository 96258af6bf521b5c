package copier

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/base/podpipe"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/errorkind"
)

// patience is how long a copier may take to start, to accept a call, or to end one that has been cancelled.
const patience = 30 * time.Second

var errEnded = fmt.Errorf("the process that copies has ended; the pod may lack memory: %w", session.ErrLimit)

// Call is a filecall.Sender below root. One Read of in may still be running when Call returns.
//
// Call closes root at once. It can wait for out long after the copier is done, and must not keep the volumes of a
// deleted pod mounted.
func (p *Pool) Call(ctx context.Context, root keeper.Root, q Request, in io.Reader, out io.Writer) error {
	c, err := p.beginCall(ctx, root, q)
	root.Close()
	if err != nil {
		return err
	}
	defer c.close()

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(ctx, c.abort)()

	_ = json.NewEncoder(c.control).Encode(q) // if the copier has died, awaitResult says so
	if in != nil {
		go c.sendInput(podpipe.CancellingReader{From: in, Cancel: cancel})
	}

	ended := make(chan error, 1)
	go func() {
		err := c.awaitResult(ctx)
		p.release(c.copier)
		ended <- err
	}()

	if out != nil {
		if err := copyStream(out, c.data); err != nil {
			cancel(fmt.Errorf("writing the output: %w", err))
			<-ended //nolint:errcheck // the copier may have written all, and so know of no failure
			return context.Cause(ctx)
		}
	}

	return <-ended
}

// call is the node's side of a call.
type call struct {
	copier        *process
	control, data *os.File
}

// beginCall may try each copier and a new one, since the kernel kills idle copiers first when memory runs out.
func (p *Pool) beginCall(ctx context.Context, root keeper.Root, q Request) (c *call, err error) {
	p.mu.Lock()
	tries := len(p.copiers) + 1
	p.mu.Unlock()

	for range tries {
		c = new(call)
		c.copier, err = p.acquire(ctx, q)
		if err != nil {
			continue
		}
		if err = c.connect(root); err == nil {
			return c, nil
		}

		c.close()
		p.release(c.copier)
	}

	return nil, err
}

func (c *call) connect(root keeper.Root) error {
	var theirs []int
	for _, ours := range []**os.File{&c.control, &c.data} {
		pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			return os.NewSyscallError("socketpair", err)
		}
		defer unix.Close(pair[1])

		*ours = os.NewFile(uintptr(pair[0]), "copier")
		theirs = append(theirs, pair[1])
	}

	theirs = append(theirs, int(root.Dir.Fd()))
	if root.MountNS != nil {
		theirs = append(theirs, int(root.MountNS.Fd()))
	}

	return c.copier.sendFiles(theirs)
}

func (c *call) close() {
	c.control.Close()
	c.data.Close()
}

func (c *call) sendInput(from io.Reader) {
	// If a write fails, the copier has ended the call and says why.
	if copyStream(c.data, from) == nil {
		_ = json.NewEncoder(c.control).Encode(true)
		c.data.Close()
	}
}

// abort makes the call fail, unless the copier has its whole input.
func (c *call) abort() {
	_ = c.control.SetDeadline(time.Now().Add(patience)) // it may be closed
	_ = json.NewEncoder(c.control).Encode(false)
	c.data.Close()
}

func (c *call) awaitResult(ctx context.Context) error {
	var r result
	err := json.NewDecoder(c.control).Decode(&r)
	if err != nil { // it has died, or it hangs
		c.copier.kill()
	}

	switch {
	case err == nil && r.Text == "":
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		return errEnded
	}

	return errorkind.New(r.Text, errorKinds.Find(r.Kind))
}

// buffers spare a small call most of its garbage.
var buffers = sync.Pool{New: func() any { return new([32 << 10]byte) }}

func copyStream(to io.Writer, from io.Reader) error {
	buffer := buffers.Get().(*[32 << 10]byte)
	defer buffers.Put(buffer)

	_, err := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, buffer[:])
	return err
}
