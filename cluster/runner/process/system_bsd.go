//go:build unix && !linux

package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

// inspectProcess asks ps, as these systems have no common interface for it. The start is a date, so it covers the boot too.
func inspectProcess(pid int) processState {
	if pid <= 1 || errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
		return processState{}
	}
	ps := exec.Command("/bin/ps", "-o", "state=", "-o", "lstart=", "-p", strconv.Itoa(pid))
	ps.Env = []string{"LC_ALL=C", "TZ=UTC"}
	out, _ := ps.Output() // it fails if there is no such process
	words := strings.Fields(string(out))
	if len(words) < 2 {
		return processState{}
	}
	return processState{start: strings.Join(words[1:], " "), ended: words[0][0] == 'Z'}
}

// killSessions reaches only the leaders' process groups here, and cannot tell their zombies from the living.
func killSessions(leaders []int) (found bool) {
	for _, leader := range leaders {
		_ = syscall.Kill(-leader, syscall.SIGKILL) // the group may be empty
	}
	return false
}

func awaitForeignProcess(ctx context.Context, id processID) { pollProcess(ctx, id, time.Second) }

func startInPod(cmd *exec.Cmd, _ runner.Running) error {
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("cluster: starting a process in %s: %w", cmd.Dir, err)
	}
	return nil
}

// cgroup is always empty here.
type cgroup string

func (s *processRun) createCgroup() (cgroup, error) {
	if s.Cgroup != "" {
		return "", &clusterparts.FieldError{Object: "cluster.Processes", Path: "Cgroup", Reason: "needs Linux"}
	}
	s.warnUnenforced(nil, "cgroups need Linux")
	return "", nil
}

func lastCgroup(string) cgroup                 { return "" }
func (cgroup) addProcess(int) error            { return nil }
func (cgroup) openKillFile() (*os.File, error) { return os.OpenFile(os.DevNull, os.O_WRONLY, 0) }
func (cgroup) killMembers() (exists bool)      { return false }
func (cgroup) wasOOMKilled() bool              { return false }
func (cgroup) remove() error                   { return nil }
