package main

// The trial compiles this file into the service, to pause the job's leader at the worst moment: after its read and
// before its write. A signal from outside almost never hits those microseconds.

import (
	"encoding/json"
	"os"
	"runtime"
	"syscall"
)

// MarshalJSON runs between the two. The copy that takes the trial's file into its own directory pauses.
func (r report) MarshalJSON() ([]byte, error) {
	isNew := r.First == 0
	if isNew {
		if err := os.Rename("../pause", "paused"); err == nil {
			pauseAtOnce()
		}
	}

	type plain report
	return json.Marshal(plain(r))
}

// pauseAtOnce signals its own thread, which could otherwise run on for a moment.
func pauseAtOnce() {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	if err := syscall.Tgkill(os.Getpid(), syscall.Gettid(), syscall.SIGSTOP); err != nil {
		panic(err)
	}
}
