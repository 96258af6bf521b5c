package copier

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"runtime"
	"sync"
	"time"
)

const (
	// maxTurns is how many calls use files at a time. Each needs a thread, which on cgroup v2 is one of the pod's PIDs.
	maxTurns = 4
	// turnLength is how long a call works before it lets others.
	turnLength = 20 * time.Millisecond
)

var turns = make(chan struct{}, maxTurns)

// reserveThreads starts the threads of all turns and of the rest of the copier. Go keeps them, and would crash if it
// needed one in a pod that has no PID left.
func reserveThreads() {
	const count = maxTurns + 4

	var locked, ended sync.WaitGroup
	locked.Add(count)
	for range count {
		ended.Go(func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()

			locked.Done()
			locked.Wait()
		})
	}

	ended.Wait()
}

// turn is a call's use of a thread that has the rights of the call's user. A call that waits has no turn, so stalled
// streams and watches hold up nobody. Only the call's goroutine uses a turn.
type turn struct {
	rights     Rights
	isDisarmed bool // the user's capabilities do not hold for the files at hand
	began      time.Time
	err        error // the thread has other rights, so the call must use no more files
}

func (t *turn) take() {
	turns <- struct{}{}
	runtime.LockOSThread()
	t.began = time.Now()

	t.noteError(t.rights.assumeIDs())
	t.applyCapabilities()
}

func (t *turn) leave() {
	if restoreOwnRights() != nil { // the next call would get the thread
		os.Exit(1)
	}

	runtime.UnlockOSThread()
	<-turns
}

// without calls f with the copier's own rights, while another call may have the turn.
func (t *turn) without(f func()) {
	t.leave()
	defer t.take()
	f()
}

// proceed comes before each use of files, and says whether the user's capabilities hold for them.
func (t *turn) proceed(withCapabilities bool) error {
	if time.Since(t.began) > turnLength {
		t.without(func() {})
	}

	if t.isDisarmed == withCapabilities {
		t.isDisarmed = !withCapabilities
		t.applyCapabilities()
	}

	return t.err
}

func (t *turn) applyCapabilities() {
	var effective uint64
	if !t.isDisarmed {
		effective = t.rights.capabilityBits()
	}
	t.noteError(useCapabilities(effective))
}

func (t *turn) noteError(err error) {
	if err != nil {
		t.err = fmt.Errorf("taking the rights of the container's user: %s", err.Error())
	}
}

// waitingStream leaves its turn for each Read and Write.
type waitingStream struct {
	turn *turn
	from io.Reader
	to   io.Writer
}

func (s waitingStream) Read(p []byte) (n int, err error) {
	s.turn.without(func() { n, err = s.from.Read(p) })
	return n, cmp.Or(s.turn.err, err)
}

func (s waitingStream) Write(p []byte) (n int, err error) {
	s.turn.without(func() { n, err = s.to.Write(p) })
	return n, cmp.Or(s.turn.err, err)
}
