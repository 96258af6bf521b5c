package runnertest

import (
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// keptOutput is the latest output of a started command. It is safe for concurrent use.
type keptOutput struct {
	limit int64

	mu       sync.Mutex
	dropped  int64
	data     []byte // only appended to, so that a reader needs no copy
	isStderr []bool // for each byte of data
	grown    chan struct{}
}

func newKeptOutput(limit int64) *keptOutput {
	return &keptOutput{limit: limit, grown: make(chan struct{})}
}

func (o *keptOutput) writer(isStderr bool) io.Writer {
	return writerFunc(func(p []byte) (int, error) {
		o.mu.Lock()
		defer o.mu.Unlock()

		o.data = append(o.data, p...)
		o.isStderr = append(o.isStderr, slices.Repeat([]bool{isStderr}, len(p))...)

		excess := max(int64(len(o.data))-o.limit, 0)
		o.data, o.isStderr = o.data[excess:], o.isStderr[excess:]
		o.dropped += excess

		close(o.grown)
		o.grown = make(chan struct{})
		return len(p), nil
	})
}

// nextGrowth returns a channel that the next write closes.
func (o *keptOutput) nextGrowth() <-chan struct{} {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.grown
}

func (o *keptOutput) bounds() (dropped, written int64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.dropped, o.dropped + int64(len(o.data))
}

// copyFrom copies what exists from an offset on, and returns the next offset.
func (o *keptOutput) copyFrom(offset int64, stdout, stderr io.Writer) (int64, error) {
	o.mu.Lock()
	dropped, data, isStderr := o.dropped, o.data, o.isStderr
	o.mu.Unlock()

	if offset < dropped {
		return dropped, fmt.Errorf("%w: it begins at %d", session.ErrDropped, dropped)
	}

	data, isStderr = data[offset-dropped:], isStderr[offset-dropped:]
	for len(data) > 0 {
		to := stdout
		if isStderr[0] {
			to = stderr
		}

		length := slices.Index(isStderr, !isStderr[0])
		if length < 0 {
			length = len(data)
		}

		n, err := to.Write(data[:length])
		offset += int64(n)
		if err != nil {
			return offset, err
		}

		data, isStderr = data[n:], isStderr[n:]
	}

	return offset, nil
}
