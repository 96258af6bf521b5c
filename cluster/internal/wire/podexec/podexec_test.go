package podexec

import (
	"bytes"
	"context"
	"crypto/rand"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

type runFunc = func(context.Context, state.ExecOptions) error

// remotely returns a function that calls run through a connection.
func remotely(run runFunc) runFunc {
	return func(ctx context.Context, o state.ExecOptions) error {
		near, far := net.Pipe()
		var serving sync.WaitGroup
		defer serving.Wait()
		serving.Go(func() { Serve(context.Background(), far, run) })
		return Call(ctx, near, o)
	}
}

func TestResizePassesUnreadInput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		input, want := make([]byte, 5*window*chunk), workload.TerminalSize{Width: 132, Height: 43}
		rand.Read(input)
		command := func(_ context.Context, o state.ExecOptions) error {
			select {
			case got := <-o.Resize:
				if got != want {
					t.Errorf("the size is %v", got)
				}
			case <-time.After(time.Minute):
				t.Error("the size has not arrived")
			}

			_, err := io.Copy(o.Stdout, o.Stdin)
			return err
		}

		sizes := make(chan workload.TerminalSize, 1)
		time.AfterFunc(time.Second/2, func() { sizes <- want }) // by then all input that can be is on its way
		var output bytes.Buffer

		o := state.ExecOptions{TTY: true, Stdin: bytes.NewReader(input), Stdout: &output, Resize: sizes}
		if err := remotely(remotely(command))(t.Context(), o); err != nil || !bytes.Equal(output.Bytes(), input) {
			// A client, its node, the pod's.
			t.Errorf("%d of %d bytes have come back: %v", output.Len(), len(input), err)
		}
	})
}

func TestCommandEndsWithItsInputUnread(t *testing.T) {
	for _, tty := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			command := func(context.Context, state.ExecOptions) error { time.Sleep(time.Second); return nil }
			if err := remotely(command)(t.Context(), state.ExecOptions{TTY: tty, Stdin: rand.Reader}); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestDetachingInputArrivesWholeAndEndsTheCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var taken int64
		attach := func(ctx context.Context, o state.ExecOptions) error {
			time.Sleep(time.Minute)
			taken, _ = io.Copy(io.Discard, o.Stdin)
			<-ctx.Done()
			return ctx.Err()
		}

		input := DetachingInput{io.LimitReader(rand.Reader, 3*chunk)}
		if err := remotely(attach)(t.Context(), state.ExecOptions{Stdin: input}); err != nil || taken != 3*chunk {
			t.Errorf("the container has taken %d bytes: %v", taken, err)
		}
	})
}
