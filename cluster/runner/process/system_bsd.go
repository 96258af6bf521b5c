//go:build unix && !linux

package process

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// inspectProcess asks ps, as these systems have no common interface for it. The start is a date, so it covers the boot
// too.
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

func startInPod(cmd *exec.Cmd, _ runner.Running, _ cgroup, _ processID) (inCgroup bool, err error) {
	return false, startCommand(cmd)
}

func machineUser(cmd *exec.Cmd) *syscall.Credential { return cmd.SysProcAttr.Credential }

func hostUser(cmd *exec.Cmd) access.User                             { return ownUser(cmd) }
func mayMount() bool                                                 { return false }
func mayChangeUser() bool                                            { return os.Geteuid() == 0 }
func judgeConfinement(workload.Security, func(string, bool, string)) {}
func hostnameOf(runner.Running) string                               { return "" }
func hasACL(string) bool                                             { return false }
func raiseOOMScore(int, runner.Running)                              {}
func killWriters(processID)                                          {}
func adoptsOrphans() bool                                            { return false }
func hasEndedChild() bool                                            { return false }
func (*process) reapOrphans([]int) (more bool)                       { return false }

// cgroup is always empty here.
type cgroup string

func (s *processRun) createCgroup() (cgroup, []string, error) {
	if s.Cgroup != "" {
		return "", nil, &clusterparts.FieldError{Object: "cluster.Processes", Path: "Cgroup", Reason: "needs Linux"}
	}
	s.warnUnenforced(nil, "cgroups need Linux")
	return "", nil, nil
}

func lastCgroup(string) cgroup                 { return "" }
func (cgroup) isPlain() bool                   { return false }
func (cgroup) enforcedLimits() []string        { return nil }
func (cgroup) addProcess(int) error            { return nil }
func (cgroup) openKillFile() (*os.File, error) { return os.OpenFile(os.DevNull, os.O_WRONLY, 0) }
func (cgroup) wasOOMKilled() bool              { return false }
func (cgroup) destroy() error                  { return nil }
