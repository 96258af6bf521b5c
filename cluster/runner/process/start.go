//go:build unix

package process

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/validation"
	"golang.org/x/sys/unix"
)

// errLeaseInDoubt means that a pod with AtMostOne was not started, or was killed by its watchdog. It has not failed.
var errLeaseInDoubt = errors.New("cluster: the node's lease is in doubt")

// startProcess starts the pod's program. Wherever the node process dies in here, either the process is recorded or its
// gate never opens. If it returns a process, that is to be cleared away even if there is an error.
func (s *processRun) startProcess() (*process, error) {
	if err := s.validateStart(s.pod); err != nil {
		return nil, err
	}
	if err := removeProcessRecord(s.pod.StateDir); err != nil {
		return nil, err
	}

	p, cmd, err := s.prepareProcess()
	if err != nil {
		return nil, err
	}

	s.reachStep("prepared")
	gate, output, err := s.startShim(p, cmd)
	if err != nil {
		return nil, err
	}
	defer gate.Close()

	err = s.startCopier(p, output)
	output.Close()
	if err != nil {
		return p, err
	}

	s.reachStep("forked")
	if err := p.learnMainPID(); err != nil {
		return p, err
	}

	s.reachStep("identified")
	if err := writeProcessRecord(s.pod.StateDir, &p.processRecord); err != nil {
		return p, err
	}

	s.reachStep("recorded")
	if err := s.confineProcess(p); err != nil {
		return p, err
	}

	s.reachStep("armed")
	if _, err := gate.WriteString("\n"); err != nil {
		return p, fmt.Errorf("cluster: letting the pod's program begin: %w", err)
	}

	s.reachStep("released")
	return p, nil
}

// prepareProcess builds the command, makes the cgroup, and checks the pod's guards. On error no cgroup is left.
func (s *processRun) prepareProcess() (*process, *exec.Cmd, error) {
	cmd, err := s.buildCommand(s.pod, slices.Concat(s.pod.Command, s.pod.Args))
	if err != nil {
		return nil, nil, err
	}

	group, limits, err := s.createCgroup()
	if err != nil {
		return nil, nil, err
	}

	err = declareGuards(cmd, s.pod, limits)
	if err == nil {
		err = giveDirectories(s.pod, machineUser(cmd))
	}
	if err == nil {
		err = admitUser(cmd, s.pod)
	}
	if err != nil {
		_ = group.destroy() // it is empty
		return nil, nil, err
	}

	record := processRecord{Version: recordVersion, Restarts: s.pod.Status.Restarts, Tethered: s.isTethered()}
	return &process{processRecord: record, cgroup: group}, cmd, nil
}

// confineProcess gives a process that waits at its gate its cgroup, its OOM score and its watchdog.
func (s *processRun) confineProcess(p *process) error {
	if !p.shimInCgroup {
		if err := p.cgroup.addProcess(p.Main.PID); err != nil && !p.cgroup.isPlain() {
			return err
		}
	}

	raiseOOMScore(p.Main.PID, s.pod)
	if p.Tethered {
		if _, err := fmt.Fprintln(p.lifeline, p.Main.PID); err != nil {
			return fmt.Errorf("cluster: starting the watchdog: %w", err)
		}
	}

	if !s.pod.AtMostOne {
		return nil
	}

	// The lease is asked again after the watchdog is armed: a stall before that point would have made its time too
	// long.
	err := s.feedWatchdog(p)
	if err != nil || p.armedUntil.IsZero() || s.pod.Agent.GoneBy().IsZero() {
		return errLeaseInDoubt
	}

	return nil
}

// validateStart is not asked before a process is adopted or stopped, which must work whatever the fields are.
func (p *Runner) validateStart(r runner.Running) error {
	errs := validation.FieldErrors{Object: "cluster.Processes"}
	for i, entry := range p.Env {
		if strings.IndexByte(entry, '=') < 1 || strings.Contains(entry, "\x00") {
			errs.Add(fmt.Sprintf("Env[%d]", i), "must be NAME=value, without NUL")
		}
	}

	if p.Cgroup != "" && !filepath.IsAbs(p.Cgroup) {
		errs.Addf("Cgroup", "is %q; must be an absolute path", p.Cgroup)
	}

	if errs.Err() == nil && len(r.Command) == 0 {
		errs = validation.FieldErrors{Object: "Pod " + r.Key()}
		errs.Add("command", "is required, since this node runs processes")
	}

	return errs.Err()
}

// startShim returns the gate, and the pipe with the pod's output. On error nothing is left, not even p's cgroup.
func (s *processRun) startShim(p *process, cmd *exec.Cmd) (gate, output *os.File, err error) {
	var given []*os.File // the shim has its own copies
	defer func() {
		if err != nil {
			given = append(given, gate, output, p.fromShim, p.lifeline)
			_ = p.cgroup.destroy() // it is empty
		}
		for _, f := range given {
			f.Close()
		}
	}()

	sleep := ""
	if s.pod.AtMostOne {
		sleep, err = findProgram("sleep", defaultPath, "/")
		if err != nil {
			return nil, nil, err
		}
	}

	if err := wrapInShim(cmd, p.Tethered, sleep, envExpands); err != nil {
		return nil, nil, err
	}

	cmd.Env = append(cmd.Env, "NODE_NAME="+s.pod.Status.Node) // by which a shim without a record is known
	given = make([]*os.File, 6)                               // descriptors 3 to 7, and the output
	var errs [6]error
	given[0], gate, errs[0] = os.Pipe()
	p.fromShim, given[1], errs[1] = os.Pipe()
	given[2], errs[2] = createStatusFile(s.pod.StateDir)

	given[3], errs[3] = p.cgroup.openKillFile()
	if p.Tethered {
		given[4], p.lifeline, errs[4] = os.Pipe()
	}

	output, given[5], errs[5] = openOutput(machineUser(cmd))
	if err := errors.Join(errs[:]...); err != nil {
		return gate, output, fmt.Errorf("cluster: starting a process: %w", err)
	}

	cmd.ExtraFiles = given[:5]
	cmd.Stdout = cmp.Or[io.Writer](cmd.Stdout, given[5])
	cmd.Stderr = cmp.Or[io.Writer](cmd.Stderr, given[5])

	var group cgroup
	if p.cgroup.isPlain() {
		group = p.cgroup
	}

	p.shimInCgroup, err = startInPod(cmd, s.pod, group, processID{})
	if err != nil {
		return gate, output, err
	}

	p.Shim = releaseProcess(cmd)
	return gate, output, nil
}

func (p *process) learnMainPID() error {
	line, _ := bufio.NewReader(p.fromShim).ReadString('\n')
	pid, err := strconv.Atoi(strings.TrimSpace(line))
	if err != nil {
		return errors.New("cluster: /bin/sh ended before it started the process")
	}

	// In a PID namespace the number would be that of some other process.
	if session, _ := unix.Getsid(pid); session != p.Shim.PID {
		return errors.New("cluster: the process has ended before its start, or is in another PID namespace")
	}

	p.Main = processID{pid, inspectProcess(pid).start}
	if p.Main.Start == "" || p.Shim.Start == "" {
		return errors.New("cluster: the system does not tell when the process started, so it could not be found again")
	}

	return nil
}

// feedWatchdog passes on a renewal of the node's lease. Each costs the watchdog two forks, so it waits until it is
// needed.
func (s *processRun) feedWatchdog(p *process) error {
	lease, deadline := s.pod.Lease, s.pod.Agent.GoneBy()
	if !deadline.After(p.armedUntil) || time.Until(p.armedUntil) > lease {
		return nil
	}

	_ = p.lifeline.SetWriteDeadline(time.Now().Add(lease))
	_, err := fmt.Fprintf(p.lifeline, "%.3f\n", max(time.Until(deadline), 0).Seconds())
	if err == nil {
		p.armedUntil = deadline
	}

	return err
}
