package container

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/raftstore"
)

const recordFile = "container.json" // in Running.StateDir

// record is how the next node process finds a container. It is written before the start, and stays after the end,
// because the node process may die before it has noted that. It is synced only with KeepFiles: a crash of the machine
// leaves nothing of another container.
type record struct {
	Version  int               `json:"version"`
	Ref      keeper.Ref        `json:"ref"`
	Restarts int               `json:"restarts"`           // of the container, when it was last seen running
	Env      map[string]string `json:"env,omitempty"`      // the variables that the pod's own were added to
	Over     bool              `json:"over,omitempty"`     // the run is only to be removed
	Exit     *keeper.Exit      `json:"exit,omitempty"`     // if it has ended by itself
	Output   string            `json:"output,omitempty"`   // its termination message
	OOMCause string            `json:"oomCause,omitempty"` // with Exit.OOMKilled: whose memory had run out
	ImageID  string            `json:"imageID,omitempty"`
	// Placement tells apart those that share a directory, with KeepFiles.
	Placement uint64 `json:"placement,omitempty"`
	// KeepsProject is that of runner.Layer.
	KeepsProject bool `json:"keepsProject,omitempty"`
	// HasLayerFailed means that the run was killed because its layer took no more writes.
	HasLayerFailed bool `json:"hasLayerFailed,omitempty"`
}

// explainExit is errorOf for the recorded run.
func (r record) explainExit(exit keeper.Exit) error {
	if r.HasLayerFailed {
		return &exitError{137, "DiskFailed", "its files became read-only, because its node's disk was full or has " +
			"failed; the next start repairs them"}
	}
	return errorOf(exit, r.OOMCause)
}

func (r record) write(dir string) error {
	r.Version = keeper.Version
	data, _ := json.Marshal(r) // plain fields
	return r.Ref.WriteFile(filepath.Join(dir, recordFile), data)
}

// readRecord takes a damaged record, which a crash of the machine has left, for none.
func readRecord(dir string) (r record, found bool, err error) {
	data, err := os.ReadFile(filepath.Join(dir, recordFile))
	if errors.Is(err, fs.ErrNotExist) {
		return record{}, false, nil
	} else if err != nil {
		return record{}, false, fmt.Errorf("reading the container's record: %w", err)
	}

	if err = json.Unmarshal(data, &r); r.Version > keeper.Version {
		return record{}, false, fmt.Errorf("%s in %s has format version %d, and this program reads %d: %w",
			recordFile, dir, r.Version, keeper.Version, raftstore.ErrVersion)
	}

	return r, err == nil && r.Ref.Pod != "" && r.Ref.Run != "", nil
}

// exitError is the end of a container or of a command in it.
type exitError struct {
	code         int
	reason, text string
}

func (e *exitError) Error() string      { return e.text }
func (e *exitError) ExitCode() int      { return e.code }
func (e *exitError) ExitReason() string { return e.reason }

func describeCode(code int) string {
	if signal := unix.SignalName(syscall.Signal(code - 128)); code > 128 && signal != "" {
		return fmt.Sprintf("exit status %d (%s)", code, signal)
	}
	return fmt.Sprint("exit status ", code)
}

// errorOf does not quote the log, since the status is shown to more people.
func errorOf(exit keeper.Exit, oomCause string) error {
	switch {
	case exit.Code == 0:
		return nil
	case exit.OOMKilled:
		return &exitError{exit.Code, "OOMKilled", "OOMKilled: " + cmp.Or(oomCause, "it ran out of memory")}
	case exit.Lost:
		return &exitError{
			exit.Code, "ContainerStatusUnknown",
			"it has ended, and its exit status is lost because the keeper had died",
		}
	case exit.Code <= 128: // no signal has ended it
		return cause.Errorf(cause.Exited, "%w", &exitError{exit.Code, "", events.PlainExitMessage(exit.Code)})
	}

	return &exitError{exit.Code, "", describeCode(exit.Code) + "; its log has its output"}
}
