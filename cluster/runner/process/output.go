//go:build unix

package process

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// A pod's output is a pipe, since opening /dev/stdout anew would truncate a file. Its reader, the copier, has to
// outlive the node process. It has a session of its own, so that it also outlives the pod and copies its last words.

// copierScript starts cat again when the disk is full: that loses lines, whereas a pipe without a reader would kill the
// pod.
const copierScript = `trap '' HUP INT QUIT TERM; until "$1"; do case $? in 126 | 127) exit;; esac; done`

// openOutput returns a pipe that a user, who may be nil, can open again by its name in /dev.
func openOutput(user *syscall.Credential) (r, w *os.File, err error) {
	r, w, err = os.Pipe()
	if err == nil && user != nil {
		_ = w.Chown(int(user.Uid), int(user.Gid)) // where pipes have no owner, they need none
	}
	return r, w, err
}

func (s *processRun) startCopier(p *process, output *os.File) error {
	cat, err := findProgram("cat", defaultPath, "/")
	if err != nil {
		return err
	}

	log, err := s.pod.Agent.OpenLog()
	if err != nil {
		return fmt.Errorf("cluster: opening the pod's log: %w", err)
	}
	defer log.Close()

	cmd := exec.Command("/bin/sh", "-c", copierScript, "copier", cat)
	cmd.Dir = s.pod.StateDir
	cmd.Env = []string{}
	cmd.Stdin = output
	cmd.Stdout = log

	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := startCommand(cmd); err != nil {
		return fmt.Errorf("cluster: starting the copier of the pod's output: %w", err)
	}

	p.Copier = releaseProcess(cmd)
	return nil
}

// awaitCopier returns when the log has all that the pod has written. What keeps the pipe open by then has escaped from
// the pod.
func (p *process) awaitCopier() {
	const suspicious, hopeless = 50 * time.Millisecond, 5 * time.Second
	began := time.Now()
	for wait := (retry.Backoff{First: 200 * time.Microsecond, Max: 50 * time.Millisecond}); p.Copier.isAlive(); {
		if waited := time.Since(began); waited > hopeless {
			killGroup(p.Copier.PID)
			return
		} else if waited > suspicious {
			killWriters(p.Copier)
		}
		retry.Sleep(context.Background(), wait.Next())
	}

	p.Copier.reap()
}
