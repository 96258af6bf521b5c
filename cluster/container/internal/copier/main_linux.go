package copier

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/filecopy"
	"github.com/clusterparts/clusterparts/cluster/session"
)

// Main is the copier if this process was started as one, and does not return then.
func Main() {
	if len(os.Args) != 2 || os.Args[0] != processName {
		return
	}

	// systemd signals all processes of the node's unit. The end of the node ends the call, and in order.
	signal.Ignore(unix.SIGTERM, unix.SIGINT, unix.SIGHUP)
	_ = os.WriteFile("/proc/self/comm", []byte("copier"), 0) // for ps, which would say "exe"

	control, data := os.NewFile(controlFD, "control"), os.NewFile(dataFD, "data")
	var r result
	if err := serve(json.NewDecoder(control), data); err != nil {
		r = result{Text: err.Error(), Kind: errorKinds.NameOf(err)}
	}

	reach("done")
	_ = json.NewEncoder(control).Encode(r) // the node may be dead
	data.Close()
	os.Exit(0)
}

func reach(step string) {
	if keeper.AfterStep != nil {
		withOwnRights(func() { keeper.AfterStep("copier " + step) })
	}
}

func serve(control *json.Decoder, data *os.File) error {
	var q Request
	if err := control.Decode(&q); err != nil {
		return fmt.Errorf("reading the request: %w", err)
	}

	unix.Umask(0)
	runtime.LockOSThread() // for good; package filecopy calls the tree only from this goroutine
	if err := q.Rights.assume(); err != nil {
		return fmt.Errorf("taking the rights of the container's user: %w", err)
	}

	reach("begun")
	tree := &rootTree{
		root:    os.NewFile(rootFD, "root"),
		rights:  q.Rights,
		memory:  memoryAccount{group: q.Cgroup},
		covered: q.Covered,
	}

	write, read := filecopy.WriteFile, filecopy.ReadFile
	if q.Archive {
		write, read = filecopy.CopyIn, filecopy.CopyOut
	}

	if q.Writes {
		opts := session.WriteOptions{Mode: q.Mode, MaxBytes: q.MaxBytes}
		return write(context.Background(), tree, q.Path, confirmedInput{data, control}, opts)
	}

	out := bufio.NewWriterSize(data, 64<<10)
	if err := read(context.Background(), tree, q.Path, out, session.ReadOptions{MaxBytes: q.MaxBytes}); err != nil {
		return err
	}

	return out.Flush()
}

// confirmedInput ends with an error unless the node says that it has sent all.
type confirmedInput struct {
	data    io.Reader
	control *json.Decoder
}

func (in confirmedInput) Read(p []byte) (int, error) {
	n, err := in.data.Read(p)
	if err != io.EOF {
		return n, err
	}

	var isWhole bool
	if in.control.Decode(&isWhole) != nil || !isWhole {
		return n, io.ErrUnexpectedEOF
	}

	return n, io.EOF
}
