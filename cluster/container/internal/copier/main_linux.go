package copier

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/filecopy"
	"github.com/clusterparts/clusterparts/cluster/session"
)

// Main is the copier if this process was started as one, and does not return then.
func Main() {
	if len(os.Args) != 2 || os.Args[0] != processName {
		return
	}

	// systemd signals all processes of the node's unit. The end of the node ends the calls, and in order.
	signal.Ignore(unix.SIGTERM, unix.SIGINT, unix.SIGHUP)
	_ = os.WriteFile("/proc/self/comm", []byte("copier"), 0) // for ps, which would say "exe"

	socket, err := adoptSocket(socketFD)
	if err != nil {
		os.Exit(1)
	}

	unix.Umask(0)
	reserveThreads()
	serveCalls(socket)
	os.Exit(0)
}

// reach needs the copier's own rights.
func reach(step string) {
	if keeper.AfterStep != nil {
		keeper.AfterStep("copier " + step)
	}
}

// serveCalls returns when the node has gone, and all calls have ended.
func serveCalls(socket *net.UnixConn) {
	var calls sync.WaitGroup
	defer calls.Wait()

	var h heap
	quiet := time.AfterFunc(linger/2, h.shrink)

	_, _ = socket.Write([]byte{0}) // if the node has gone, the read fails too
	for {
		files := receiveFiles(socket)
		if len(files) < minCallFiles {
			return
		}

		calls.Go(func() {
			answerCall(files)
			quiet.Reset(linger / 2)
		})
	}
}

// receiveFiles returns none after an error.
func receiveFiles(socket *net.UnixConn) (files []*os.File) {
	control := make([]byte, unix.CmsgSpace(4*maxCallFiles))
	_, size, _, _, err := socket.ReadMsgUnix(make([]byte, 1), control)
	if err != nil {
		return nil
	}

	messages, _ := unix.ParseSocketControlMessage(control[:size])
	for _, message := range messages {
		fds, _ := unix.ParseUnixRights(&message)
		for _, fd := range fds {
			files = append(files, os.NewFile(uintptr(fd), "call"))
		}
	}

	return files
}

func answerCall(files []*os.File) {
	control, data, root := files[0], files[1], files[2]
	defer control.Close()

	var r result
	if err := serveCall(json.NewDecoder(control), data, root); err != nil {
		r = result{Text: err.Error(), Kind: errorKinds.NameOf(err)}
	}

	// Before the result, so that the node can count on the container's mounts being free.
	for _, f := range files[1:] {
		f.Close()
	}

	reach("done")
	_ = json.NewEncoder(control).Encode(r) // the node may be dead
}

func serveCall(control *json.Decoder, data, root *os.File) error {
	var q Request
	if err := control.Decode(&q); err != nil {
		return fmt.Errorf("reading the request: %w", err)
	}

	// An upload is cancelled through its input. A ctx that can end would make package filecopy read that input on
	// another goroutine, which has no turn to leave.
	ctx := context.Background()
	if !q.Call.HasInput() {
		ctx = untilAborted(control)
	}

	reach("begun")
	t := &turn{rights: q.Rights}
	t.take()
	defer t.leave()

	var backend session.Backend
	memory := memoryAccount{turn: t, group: q.Cgroup}
	filecopy.Offer(&backend, &rootTree{root: root, turn: t, memory: memory, covered: q.Covered})

	stream := waitingStream{turn: t, from: confirmedInput{data, control}, to: data}
	return q.Call.Invoke(ctx, session.New(func(string) session.Backend { return backend }), stream, stream)
}

// untilAborted returns a context that ends when the node says anything more, or the socket is closed.
func untilAborted(control *json.Decoder) context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer cancel()
		_ = control.Decode(new(bool))
	}()
	return ctx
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
