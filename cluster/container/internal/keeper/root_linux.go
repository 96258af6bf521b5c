package keeper

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/procfs"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
)

// OpenRoot returns the root of a running container with all its mounts, as an O_PATH descriptor. It needs no keeper.
//
// Errors: state.ErrNotRunning; errors.ErrUnsupported if the run's process has another root, as a sandbox's has.
func (d Dir) OpenRoot(ref Ref) (*os.File, error) {
	var id processID
	if !readJSON(filepath.Join(d.Run(ref), processFile), &id) {
		return nil, schema.ErrNotRunning
	}

	root, err := os.OpenFile(procfs.Path(id.PID, "root"), unix.O_PATH|unix.O_DIRECTORY, 0)
	isOwn := hasLayerAsRoot(id.PID, ref)

	// Last: a process that still has the pid has had it all the time.
	switch stat := procfs.ReadStat(id.PID); {
	case stat.Start != id.Start || stat.HasEnded() || errors.Is(err, os.ErrNotExist):
		err = schema.ErrNotRunning
	case err != nil:
		err = fmt.Errorf("opening the container's root: %w", err)
	case !isOwn:
		err = fmt.Errorf("the container's first process is in a sandbox or a chroot: %w", errors.ErrUnsupported)
	default:
		return root, nil
	}

	root.Close()
	return nil, err
}

// hasLayerAsRoot reports whether the root of a process is the writable layer of a run.
func hasLayerAsRoot(pid int, ref Ref) bool {
	layer := "/" + filepath.Join(ref.Pod, ref.Run, upperDir) + ","
	mounts, _ := os.ReadFile(procfs.Path(pid, "mountinfo")) // it may have ended

	for line := range strings.Lines(string(mounts)) {
		if fields := strings.Fields(line); len(fields) > 4 && fields[4] == "/" && strings.Contains(line, layer) {
			return true
		}
	}

	return false
}
