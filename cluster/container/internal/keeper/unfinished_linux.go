package keeper

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Unfinished is a run that has begun, and whose directory knows of no end, or was copied before the end. Its
// methods start no keeper.
type Unfinished struct {
	Ref  Ref
	Plan Plan

	dir Dir
	id  processID
}

// ListUnfinished returns such runs, sorted by their IDs.
func (d Dir) ListUnfinished() (runs []Unfinished) {
	for ref, plan := range d.readPlans() {
		u := Unfinished{Ref: ref, Plan: plan, dir: d}

		// A keeper goes by paths, so it records an end in a copy that has taken its directory's place.
		hasEndedAfterCopy := u.IsCopy() && !isCopiedFile(u.path(exitFile))
		if (d.HasProcess(ref) || hasEndedAfterCopy) && readJSON(u.path(processFile), &u.id) && u.id.PID > 1 {
			runs = append(runs, u)
		}
	}

	slices.SortFunc(runs, func(a, b Unfinished) int { return cmp.Compare(a.Ref.ID(), b.Ref.ID()) })
	return runs
}

// ListRuns returns the runs of a pod that have a directory.
func (d Dir) ListRuns(pod string) ([]Ref, error) { return d.listRuns(pod) }

func (u Unfinished) path(name string) string { return filepath.Join(u.dir.Run(u.Ref), name) }

// Lives reports whether the run's process exists.
func (u Unfinished) Lives() bool { return u.Plan.Boot == bootid.Read() && u.id.lives() }

// IsCopy reports whether the run's directory is known to be a copy.
func (u Unfinished) IsCopy() bool { return isCopiedFile(u.path(processFile)) }

// isCopiedFile relies on tools keeping the time at which a file was written. They cannot set the time of its birth.
// Unlike the numbers of devices and inodes, both times survive a reboot.
func isCopiedFile(path string) bool {
	var stat unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_BTIME|unix.STATX_MTIME, &stat)
	if err != nil || stat.Mask&unix.STATX_BTIME == 0 {
		return false
	}

	born := time.Unix(stat.Btime.Sec, int64(stat.Btime.Nsec))
	return born.After(time.Unix(stat.Mtime.Sec, int64(stat.Mtime.Nsec)))
}

// IsOlderThan reports whether a file is known to have been made after the run began.
func (u Unfinished) IsOlderThan(path string) bool {
	var stat unix.Statx_t
	process, err := os.Stat(u.path(processFile))
	if err != nil || unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_BTIME, &stat) != nil {
		return false
	}

	return stat.Mask&unix.STATX_BTIME != 0 && time.Unix(stat.Btime.Sec, int64(stat.Btime.Nsec)).After(process.ModTime())
}

// Mounts returns the mounts of a run that lives, unless it has changed its root.
func (u Unfinished) Mounts() []mountinfo.Mount {
	id, _ := u.dir.findRootProcess(u.Ref)
	if !u.Lives() || !hasLayerAsRoot(id.PID, u.Ref) {
		return nil
	}

	mounts, _ := mountinfo.Read(id.PID) // it may have ended
	return mounts
}

// ResolveMountPoint follows the links in a path of the container, such as /var/run. It returns "" if it cannot.
func (u Unfinished) ResolveMountPoint(path string) string {
	point, err := u.openPath(path)
	if err != nil {
		return ""
	}
	defer point.Close()

	resolved, _ := os.Readlink(fdPath(point))
	return strings.TrimSuffix(resolved, procfs.DeletedSuffix)
}

// IsDir reports whether a path of the container is known to be a directory.
func (u Unfinished) IsDir(path string) bool {
	f, err := u.openPath(path)
	if err != nil {
		return false
	}
	defer f.Close()

	info, err := f.Stat()
	return err == nil && info.IsDir()
}

func (u Unfinished) openPath(path string) (*os.File, error) {
	root, err := u.dir.openRoot(u.Ref, new(RootMemo))
	if err != nil {
		return nil, err
	}
	defer root.Close()

	return OpenAt(root.Dir, path, unix.O_PATH, unix.RESOLVE_IN_ROOT)
}

// Origin returns the path that the directory had when a run that lives was started, or else "".
func (u Unfinished) Origin() Dir {
	for _, m := range u.Mounts() {
		dir, isLayer := strings.CutSuffix(m.Option("upperdir"), Dir("/").Writable(u.Ref)[0])
		if m.Point == "/" && isLayer && filepath.IsAbs(dir) {
			return Dir(overlay.UnescapePath(dir))
		}
	}
	return ""
}

// MarkStopped precedes Stop. The mark is an empty file, which a full disk takes too.
func (u Unfinished) MarkStopped() error { return os.WriteFile(u.path(stoppedFile), nil, 0o600) }

// WasStopped reports whether a run has the mark of MarkStopped.
func (d Dir) WasStopped(ref Ref) bool {
	_, err := os.Lstat(filepath.Join(d.Run(ref), stoppedFile))
	return err == nil
}

// call returns when the keeper, if one runs, has said its last or ctx has ended. begun is called in between.
func (u Unfinished) call(ctx context.Context, m message, begun func(*Call)) error {
	dir, err := os.Open(string(u.dir))
	if err != nil {
		return err
	}
	defer dir.Close()

	conn, err := net.DialUnix("unixpacket", nil, NewClient(u.dir, dir, "", nil).socket())
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	call, err := beginCall(ctx, conn, m)
	if err != nil {
		return err
	}
	defer call.Close()

	begun(call)
	for event := range call.Events {
		if event.PID == 0 {
			return event.err()
		}
	}

	return errors.Join(ErrGone, ctx.Err())
}

// Resume ends a pause.
func (u Unfinished) Resume(ctx context.Context) {
	if u.dir.IsPaused(u.Ref) && u.call(ctx, message{Op: opResume, Ref: u.Ref}, func(*Call) {}) != nil {
		u.Plan.Cgroup.Thaw()
	}
}

// Exec runs the process that a file in the run's directory describes, and drops its output and its exit code.
func (u Unfinished) Exec(ctx context.Context, process string) error {
	return u.call(ctx, message{Op: opExec, Ref: u.Ref, Process: process}, func(*Call) {})
}

// Stop sends the run its stop signal, and waits for its end or that of ctx.
func (u Unfinished) Stop(ctx context.Context) {
	if u.call(ctx, message{Op: opWatch, Ref: u.Ref}, (*Call).Stop) == nil || !u.Lives() {
		return
	}

	number, _ := strconv.Atoi(u.Plan.StopSignal)
	_ = unix.Kill(u.id.PID, cmp.Or(unix.Signal(number), unix.SIGTERM)) // it may have ended
	for u.Lives() {
		if !retry.Sleep(ctx, 10*time.Millisecond) {
			return
		}
	}
}

// RemoveStopped removes the runs with the mark of MarkStopped. It follows KillAll.
func (d Dir) RemoveStopped() (err error) {
	for ref, plan := range d.readPlans() {
		if d.WasStopped(ref) {
			// Without these two the run has never begun, whatever an interruption leaves of the rest.
			_ = os.Remove(filepath.Join(d.Run(ref), processFile))
			_ = os.Remove(filepath.Join(d.Run(ref), exitFile))

			state := filepath.Join(d.runtimes(), filepath.Base(plan.Runtime), ref.ID())
			err = errors.Join(err, os.RemoveAll(state), d.removeRun(ref))
		}
	}
	return err
}
