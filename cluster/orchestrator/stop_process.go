package orchestrator

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// findNodeProcess returns the process that has locked the images of a directory, or 0. A node does that first and
// undoes it last, and need not answer to be found so.
func findNodeProcess(dir string) int {
	images, err := filepath.EvalSymlinks(filepath.Join(dir, imagesDir))
	if err != nil {
		images = filepath.Join(dir, imagesDir) // it may have been deleted under the node
	}

	ownNamespace, _ := os.Readlink("/proc/self/ns/pid")
	for _, pid := range procfs.PIDs() {
		// A node in a container may have the same path.
		namespace, _ := os.Readlink(procfs.Path(pid, "ns/pid"))
		if namespace == ownNamespace && pid != os.Getpid() && holdsLockIn(pid, images) {
			return pid
		}
	}

	return 0
}

func holdsLockIn(pid int, dir string) bool {
	for descriptor, path := range procfs.OpenFiles(pid) {
		if filepath.Dir(path) != dir {
			continue
		}

		info, _ := os.ReadFile(procfs.Path(pid, "fdinfo/"+filepath.Base(descriptor))) // it may be closed by now
		if strings.Contains(string(info), "\nlock:") {
			return true
		}
	}

	return false
}

// endNodeProcess kills a node that has not shut down within patience.
func (c *Call) endNodeProcess(ctx context.Context, patience time.Duration) error {
	pid := findNodeProcess(c.Dir)
	unit := c.findUnit(ctx, pid)
	if pid != 0 {
		if err := endProcess(ctx, pid, unit, patience); err != nil {
			return fmt.Errorf("ending the node's process %d: %w", pid, err)
		}
	}
	if unit == "" {
		return nil
	}

	_, err := runSystemctl(ctx, "stop", unit)
	return err
}

var serviceCgroup = regexp.MustCompile(`(?m)/([^/\n]+\.service)(/[^/\n]*)?$`)

// findUnit returns the unit of systemd that would start the node again, or "". pid is 0 for a node that does not run.
func (c *Call) findUnit(ctx context.Context, pid int) string {
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		return ""
	}

	own := c.program.Name + ".service"
	if pid == 0 {
		// A node that refuses to start is between two attempts. With -dir or -config, the unit may be another node's.
		state, _ := c.program.readUnitState(ctx)
		if c.common == (commonFlags{}) && (state == "activating" || state == "active") {
			return own
		}
		return ""
	}

	cgroups, _ := os.ReadFile(procfs.Path(pid, "cgroup")) // it may have ended
	found := serviceCgroup.FindStringSubmatch(string(cgroups))
	if found == nil {
		return ""
	}

	// A node that was started by hand may be in the unit of sshd or cron.
	unit := found[1]
	mainPID, _ := runSystemctl(ctx, "show", "--value", "--property=MainPID", unit)
	if unit != own && mainPID != strconv.Itoa(pid) {
		return ""
	}

	return unit
}

// endProcess leaves SIGTERM to the unit, if there is one, since a second signal would cut the shutdown short.
func endProcess(ctx context.Context, pid int, unit string, patience time.Duration) error {
	start := procfs.ReadStat(pid).Start
	process, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	defer process.Release() //nolint:errcheck // it only closes a descriptor

	if unit == "" {
		_ = process.Signal(syscall.SIGTERM) // it may have ended
	} else if _, err := runSystemctl(ctx, "stop", "--no-block", unit); err != nil {
		return err
	}

	for began := time.Now(); retry.Sleep(ctx, 20*time.Millisecond); {
		switch stat, waited := procfs.ReadStat(pid), time.Since(began); {
		case stat.Start != start || start == "" || stat.HasEnded():
			return nil
		case waited > patience+killPatience:
			return fmt.Errorf("it stays in state %s after SIGKILL, as on a disk that hangs; restart the machine",
				stat.State)
		case waited > patience:
			_ = process.Kill()
		}
	}

	return context.Cause(ctx)
}
