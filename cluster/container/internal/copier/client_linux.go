package copier

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/podpipe"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/errorkind"
)

// The copier reads a Request from its control socket, and answers there with a result. The content passes through its
// data socket. Input is whole only if the JSON value true follows the request, since a dead node ends the input too.
const (
	processName = "clusterparts-copier"

	rootFD, controlFD, dataFD = 3, 4, 5 // and 6 only holds the mount namespace
)

// undoPatience is how long a copier may take to end after its call has been cancelled.
const undoPatience = 30 * time.Second

// Request describes a call.
type Request struct {
	Path     string
	Archive  bool // CopyIn or CopyOut
	Writes   bool // set by Write
	Mode     fs.FileMode
	MaxBytes int64
	Rights   Rights
	// Cgroup lies within the pod's, and is made when it is needed. It may be empty.
	Cgroup cgroup.Path
	// Covered are directories at which the container sees other files than the root has. They are refused.
	Covered []string
}

// result is zero for a success.
type result struct {
	Text string
	Kind string // one of errorKinds, or empty
}

var errorKinds = errorkind.List{
	{Name: "limit", Err: session.ErrLimit},
	{Name: "noFile", Err: fs.ErrNotExist},
	{Name: "permission", Err: fs.ErrPermission},
	{Name: "invalid", Err: fs.ErrInvalid},
}

// Write is WriteFile or CopyIn below root, which it closes. One Read of from may still be running when Write returns.
func Write(ctx context.Context, root keeper.Root, q Request, from io.Reader) error {
	q.Writes = true
	c, err := start(root, q)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(ctx, c.abort)()

	input := podpipe.CancellingReader{From: from, Cancel: cancel}
	go func() {
		// If a write fails, the copier has ended and says why.
		if _, err := io.Copy(struct{ io.Writer }{c.data}, input); err == nil {
			_ = json.NewEncoder(c.control).Encode(true)
			c.data.Close()
		}
	}()

	return c.awaitResult(ctx)
}

// Read is ReadFile or CopyOut below root, which it closes.
func Read(ctx context.Context, root keeper.Root, q Request, to io.Writer) error {
	c, err := start(root, q)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(ctx, c.abort)()

	if _, err := io.Copy(to, struct{ io.Reader }{c.data}); err != nil {
		cancel(fmt.Errorf("writing the output: %w", err))
		_ = c.awaitResult(ctx) // it may have written all, and so know of no failure
		return context.Cause(ctx)
	}

	return c.awaitResult(ctx)
}

// call is the node's side of a copier.
type call struct {
	cmd           *exec.Cmd
	control, data *os.File
}

// start closes root. A call can wait for its writer long after the copier has ended, and must not keep the volumes of a
// deleted pod mounted.
func start(root keeper.Root, q Request) (*call, error) {
	defer root.Close()

	control, theirControl, err := openSocketPair()
	if err != nil {
		return nil, err
	}
	defer theirControl.Close()

	data, theirData, err := openSocketPair()
	if err != nil {
		control.Close()
		return nil, err
	}
	defer theirData.Close()

	cmd := &exec.Cmd{
		Path:        "/proc/self/exe",
		Args:        []string{processName, "files"}, // a TestMain may run its tests if there is no argument
		Dir:         "/",
		Env:         append(os.Environ(), "GOMAXPROCS=1", "GOGC=100"),
		ExtraFiles:  []*os.File{root.Dir, theirControl, theirData, root.MountNS},
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	if err := cmd.Start(); err != nil {
		control.Close()
		data.Close()
		return nil, fmt.Errorf("starting the process that copies: %w", err)
	}

	_ = json.NewEncoder(control).Encode(q) // if it has died, awaitResult says so
	return &call{cmd, control, data}, nil
}

func openSocketPair() (ours, theirs *os.File, _ error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}

	_ = unix.SetNonblock(pair[0], true) // the descriptor is valid
	return os.NewFile(uintptr(pair[0]), "copier"), os.NewFile(uintptr(pair[1]), "node"), nil
}

// abort makes the copier fail, unless it has its whole input.
func (c *call) abort() {
	_ = c.control.SetDeadline(time.Now().Add(undoPatience)) // it may be closed
	_ = json.NewEncoder(c.control).Encode(false)
	c.data.Close()
}

func (c *call) awaitResult(ctx context.Context) error {
	defer c.control.Close()
	defer c.data.Close()

	var r result
	err := json.NewDecoder(c.control).Decode(&r)
	_ = c.cmd.Process.Kill() // it has no more to do, or it hangs

	if errors.Is(err, os.ErrDeadlineExceeded) { // the kernel may not let it go for long
		go c.cmd.Wait() //nolint:errcheck // it was killed
		return context.Cause(ctx)
	}

	_ = c.cmd.Wait()
	switch {
	case err == nil && r.Text == "":
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		return fmt.Errorf("the process that copies has ended (%v); the pod may lack memory or process IDs",
			c.cmd.ProcessState)
	}

	return errorkind.New(r.Text, errorKinds.Find(r.Kind))
}
