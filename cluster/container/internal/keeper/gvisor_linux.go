package keeper

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
)

// IsGVisor reports whether a runtime is gVisor's, by its name.
func IsGVisor(program string) bool { return strings.HasPrefix(filepath.Base(program), "runsc") }

// GVisorFlags make gVisor keep a container's files in the writable layer, and see what the node changes there. By
// default it has an overlay and a cache of its own.
func GVisorFlags() []string { return []string{"--overlay2=none", "--file-access=shared"} }

// HasGVisorFlags is false for a run in gVisor that an earlier release has planned.
func (p Plan) HasGVisorFlags() bool { return slices.Contains(p.Flags, GVisorFlags()[0]) }

// findGofer returns the process that serves the files of a run in gVisor, and so has its root with its volumes.
func (d Dir) findGofer(ref Ref) (id processID, found bool) {
	plan, _ := ReadPlan(d.Run(ref))
	if !plan.HasGVisorFlags() {
		return id, false
	}

	for _, pid := range plan.Cgroup.PIDs() {
		if hasLayerAsRoot(pid, ref) {
			return processID{pid, procfs.ReadStat(pid).Start}, true
		}
	}

	return id, false
}

// signalInGVisor sends a signal to the process group of a process in the sandbox. Only later releases of runsc can do
// that; with the others, the process and its descendants get the signal. The caller holds r.calling.
func (r *run) signalInGVisor(pid int, signal unix.Signal) error {
	send := func(flag string, pid int) error {
		return r.callRuntime(r.doomed, nil, "kill", flag, strconv.Itoa(pid), r.ref.ID(), strconv.Itoa(int(signal)))
	}
	if signal != unix.SIGKILL && send("--pgid", pid) == nil {
		return nil
	}

	children := r.listChildrenInGVisor()
	var err error
	if signal != unix.SIGKILL || send("--pgid", pid) != nil {
		err = send("--pid", pid)
	}

	// Each signal is a call of runsc, and a stop of the container waits meanwhile.
	const maxDescendants = 256
	descendants := children[pid]
	for i := 0; i < min(len(descendants), maxDescendants) && r.doomed.Err() == nil; i++ {
		_ = send("--pid", descendants[i]) // it may have ended
		descendants = append(descendants, children[descendants[i]]...)
	}

	return err
}

// listChildrenInGVisor returns the sandbox's processes by their parents, or none if the sandbox does not answer.
func (r *run) listChildrenInGVisor() map[int][]int {
	fd, err := unix.MemfdCreate("ps", unix.MFD_CLOEXEC)
	if err != nil {
		return nil
	}
	output := os.NewFile(uintptr(fd), "ps")
	defer output.Close()

	_ = r.callRuntime(r.doomed, files{fileStdout: output}, "ps", r.ref.ID())
	table, _ := io.ReadAll(io.NewSectionReader(output, 0, 8<<20))

	children := map[int][]int{}
	for line := range strings.Lines(string(table)) {
		var user, pid, parent int
		if _, err := fmt.Sscan(line, &user, &pid, &parent); err == nil && pid > 1 {
			children[parent] = append(children[parent], pid)
		}
	}

	return children
}
