//go:build unix

package process

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/raftstore"
)

// processID names one process for ever. Its pid alone may be another's by now.
type processID struct {
	PID   int    `json:"pid"`
	Start string `json:"start"` // when it started, and in which boot of the machine
}

// processState is what the system says of a pid.
type processState struct {
	start string // empty: there is no such process
	ended bool   // it has let go of everything, and waits to be reaped
}

func (id processID) isAlive() bool {
	state := inspectProcess(id.PID)
	return id.Start != "" && state.start == id.Start && !state.ended
}

func (id processID) sendSignal(signal syscall.Signal) {
	if id.isAlive() {
		_ = syscall.Kill(id.PID, signal) // it may have ended just now
	}
}

// reap does nothing unless the process has ended and is a child of this program, as it also is after a Close and an
// Open.
func (id processID) reap() {
	if id.Start != "" && inspectProcess(id.PID).start == id.Start {
		_, _ = syscall.Wait4(id.PID, nil, syscall.WNOHANG, nil)
	}
}

// releaseProcess lets go of a command that has started. Wait would hold a thread, and could not be given up when the
// pod detaches.
func releaseProcess(cmd *exec.Cmd) processID {
	id := processID{cmd.Process.Pid, inspectProcess(cmd.Process.Pid).start}
	_ = cmd.Process.Release() // it fails only after Wait
	return id
}

// processRecord is the file by which the next node process finds a pod's process. It is written before the gate opens,
// and stays after a process has ended by itself, because the node process may die before it has recorded the end of the
// pod. It is not synced: a crash of the machine ends the process too.
type processRecord struct {
	Version  int       `json:"version"`
	Shim     processID `json:"shim"`
	Main     processID `json:"main"`
	Copier   processID `json:"copier,omitzero"`    // none: the process writes to the log itself
	Restarts int       `json:"restarts"`           // of the pod, at this start
	Tethered bool      `json:"tethered,omitempty"` // it ends with the program that started it
}

const (
	recordVersion     = 1
	processRecordFile = "process.json"
	processStatusFile = "process.status"

	// containersDir has, within a pod's directory, the Running.StateDir of each container but the main one.
	containersDir = "pod.containers"
)

func writeProcessRecord(dir string, record *processRecord) error {
	data, _ := json.Marshal(record) // plain fields
	if err := atomicfile.Write(filepath.Join(dir, processRecordFile), data); err != nil {
		return fmt.Errorf("cluster: recording the pod's process: %w", err)
	}
	return nil
}

// readProcessRecord returns nil if there is none. One that is damaged is left from a crash of the machine, and counts
// as none.
func readProcessRecord(dir string) (*processRecord, error) {
	data, err := os.ReadFile(filepath.Join(dir, processRecordFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("cluster: reading the record of the pod's process: %w", err)
	}

	var record processRecord
	switch err := json.Unmarshal(data, &record); {
	case record.Version > recordVersion:
		return nil, fmt.Errorf("cluster: %s in %s has format version %d, and this program reads %d: %w",
			processRecordFile, dir, record.Version, recordVersion, raftstore.ErrVersion)
	case err != nil || record.Shim.PID <= 1 || record.Main.PID <= 1 ||
		record.Copier.Start != "" && record.Copier.PID <= 1:
		return nil, nil
	}

	return &record, nil
}

// remains, once false, stays so for a pod that gets no new process: what is dead stays dead, and restarts only grow.
func remains(r runner.Running) bool {
	for _, c := range append(r.AllContainers(), r.Debug...) {
		dir, restarts := r.StateDir, r.Status.Restarts
		if c.Name != r.MainName() {
			dir = filepath.Join(dir, containersDir, c.Name)
		}

		i := slices.IndexFunc(r.Status.Containers, func(s workload.ContainerStatus) bool { return s.Name == c.Name })
		if i >= 0 {
			restarts = r.Status.Containers[i].Restarts
		}

		record, err := readProcessRecord(dir)
		if err != nil || record != nil && (record.Shim.isAlive() || record.Main.isAlive() ||
			record.Restarts >= restarts && readProcessStatus(dir).exited) {
			return true
		}
	}

	return false
}

func removeProcessRecord(dir string) error {
	if err := ignoreNotExist(os.Remove(filepath.Join(dir, processRecordFile))); err != nil {
		return fmt.Errorf("cluster: removing the record of the pod's last process: %w", err)
	}
	return nil
}

func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// processStatus is what the shim has written to the status file.
type processStatus struct {
	started bool // the gate was opened
	exited  bool
	code    int
	// The kernel killed in its cgroup for lack of memory; the node adds this before it removes the cgroup.
	oomKilled bool
}

const outOfMemoryMark = "oom"

func readProcessStatus(dir string) (s processStatus) {
	data, _ := os.ReadFile(filepath.Join(dir, processStatusFile)) // without the file nothing has started
	for _, word := range strings.Fields(string(data)) {
		if code, err := strconv.ParseUint(word, 10, 16); err == nil {
			s.exited, s.code = s.started, int(code)
		}
		s.started, s.oomKilled = s.started || word == "started", s.oomKilled || word == outOfMemoryMark
	}
	return s
}

// createStatusFile makes a new file, since the shim of an interrupted start may still write to the old one.
func createStatusFile(dir string) (*os.File, error) {
	path := filepath.Join(dir, processStatusFile)
	if err := ignoreNotExist(os.Remove(path)); err != nil {
		return nil, err
	}
	return os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE|os.O_EXCL, 0o600)
}

func markOutOfMemory(dir string) {
	if f, err := os.OpenFile(filepath.Join(dir, processStatusFile), os.O_WRONLY|os.O_APPEND, 0); err == nil {
		fmt.Fprintln(f, outOfMemoryMark)
		f.Close()
	}
}
