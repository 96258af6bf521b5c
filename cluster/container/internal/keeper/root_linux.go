package keeper

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
)

const (
	opRoot   = "root" // answered with fileRoot and fileMountNS
	fileRoot = "root"
)

// Root is the file system of a running container.
type Root struct {
	Dir *os.File // with all its mounts; an O_PATH descriptor
	// MountNS keeps those mounts in place. Without it they leave Dir when the container ends.
	MountNS *os.File
}

// Close closes both files.
func (r Root) Close() {
	r.Dir.Close()
	r.MountNS.Close()
}

// RootMemo remembers where the root of one run was found, since the search costs as much as a small call for files.
// It holds nothing open. The zero value is ready, and is safe for concurrent use.
type RootMemo struct{ found atomic.Pointer[foundRoot] }

type foundRoot struct {
	process processID
	dir     os.FileInfo
}

// OpenRoot opens the root of a run.
//
// Errors: state.ErrNotRunning; errors.ErrUnsupported if the run's process has another root, as a sandbox's has.
func (c *Client) OpenRoot(ref Ref, memo *RootMemo) (Root, error) {
	root, err := c.dir.openRoot(ref, memo)
	if !errors.Is(err, os.ErrPermission) {
		return root, err
	}

	// Each start of an ordinary user's node makes a user namespace, so only the keeper may still be in the container's.
	root, err = c.askForRoot(ref)
	if err != nil {
		return Root{}, fmt.Errorf("asking the keeper for the container's root: %w", err)
	}

	return root, nil
}

func (c *Client) askForRoot(ref Ref) (Root, error) {
	conn, _, err := c.dial()
	if err != nil {
		return Root{}, err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(answerPatience))
	if err := send(conn, message{Op: opRoot, Ref: ref}); err != nil {
		return Root{}, err
	}

	m, err := receive(conn)
	defer m.files.close()
	if err != nil {
		return Root{}, err
	} else if m.files[fileRoot] == nil {
		return Root{}, errors.New(m.Event.Error)
	}

	return Root{m.files.take(fileRoot), m.files.take(fileMountNS)}, nil
}

func (s *server) serveRoot(c *net.UnixConn, ref Ref) error {
	root, err := s.dir.openRoot(ref, new(RootMemo))
	if err != nil {
		return err
	}
	defer root.Close()

	return send(c, message{files: files{fileRoot: root.Dir, fileMountNS: root.MountNS}})
}

func (id processID) lives() bool {
	stat := procfs.ReadStat(id.PID)
	return stat.Start == id.Start && !stat.HasEnded()
}

// findRootProcess returns the process that has the root of a run. It may have ended.
func (d Dir) findRootProcess(ref Ref) (id processID, found bool) {
	if !readJSON(filepath.Join(d.Run(ref), processFile), &id) {
		return id, false
	}
	if gofer, found := d.findGofer(ref); found {
		return gofer, true
	}
	return id, true
}

func (d Dir) openRoot(ref Ref, memo *RootMemo) (root Root, err error) {
	earlier := memo.found.Load()
	if earlier == nil {
		id, found := d.findRootProcess(ref)
		if !found {
			return Root{}, schema.ErrNotRunning
		}
		earlier = &foundRoot{process: id}
	}

	id := earlier.process
	root.Dir, err = os.OpenFile(procfs.Path(id.PID, "root"), unix.O_PATH|unix.O_DIRECTORY, 0)
	if err == nil {
		root.MountNS, err = os.Open(procfs.Path(id.PID, "ns/mnt"))
	}

	dir, _ := root.Dir.Stat() // nil is the same as no file
	isOwn := os.SameFile(dir, earlier.dir) || hasLayerAsRoot(id.PID, ref)

	// Last: a process that still has the pid has had it all the time.
	switch {
	case !id.lives() || errors.Is(err, os.ErrNotExist):
		err = schema.ErrNotRunning
	case err != nil:
		err = fmt.Errorf("opening the container's root: %w", err)
	case !isOwn:
		err = fmt.Errorf("the container's first process is in a sandbox or a chroot: %w", errors.ErrUnsupported)
	default:
		memo.found.Store(&foundRoot{id, dir})
		return root, nil
	}

	root.Close()
	return Root{}, err
}

// hasLayerAsRoot reports whether the root of a process is the writable layer of a run.
func hasLayerAsRoot(pid int, ref Ref) bool {
	end := "/" + filepath.Join(ref.Pod, ref.Run, upperDir)
	return slices.ContainsFunc(listRootLayers(pid), func(layer string) bool { return strings.HasSuffix(layer, end) })
}

// listRootLayers returns the writable layer of each overlayfs at the root of a process, as overlay.EscapePath gives it.
func listRootLayers(pid int) (layers []string) {
	mounts, _ := mountinfo.Read(pid) // it may have ended
	for _, m := range mounts {
		if layer := m.Option("upperdir"); m.Point == "/" && layer != "" {
			layers = append(layers, layer)
		}
	}

	return layers
}
