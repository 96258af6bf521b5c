package keeper

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// KeptRun is the name of each run of a container whose writable layer outlives its runs. So the layer never moves, and
// no damaged file can make a keeper remove it: it goes only with the pod's directory. KeptRun needs FeatureKept.
const KeptRun = "keptlayer"

// keptNames are what stays of such a run: the layer, and all that it takes to mount the layer on a full disk.
var keptNames = []string{upperDir, workDir, RootDir, MountsDir, LayerDir, planFile, SpecFile}

// IsKept reports whether the run is a KeptRun.
func (r Ref) IsKept() bool { return r.Run == KeptRun }

// WriteFile replaces a file that describes the run. That of a KeptRun survives a crash of the machine.
func (r Ref) WriteFile(path string, data []byte) error {
	if r.IsKept() {
		return atomicfile.WriteSynced(path, data)
	}
	return atomicfile.Write(path, data)
}

// Lives reports whether the process of a run exists.
func (d Dir) Lives(ref Ref) bool {
	var u Unfinished
	u.Plan, _ = ReadPlan(d.Run(ref))
	return readJSON(filepath.Join(d.Run(ref), processFile), &u.id) && u.Lives()
}

// removeRun removes the files of a run that is over.
func (d Dir) removeRun(ref Ref) error {
	if !ref.IsKept() {
		return os.RemoveAll(d.Run(ref))
	}

	entries, err := os.ReadDir(d.Run(ref))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	for _, entry := range entries {
		if !slices.Contains(keptNames, entry.Name()) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(d.Run(ref), entry.Name())))
		}
	}

	return err
}

// MountKept mounts the layer of a KeptRun that is over, in the calling process and without a keeper. Each of the plan's
// Sources must have a Path, and is mounted at the point with the same index. The mounts end when the Root is closed,
// which has to precede the next run.
func (d Dir) MountKept(ref Ref, plan Plan, points []string, readOnly bool) (root Root, err error) {
	r := &run{ref: ref, dir: d.Run(ref), plan: plan}

	var user *os.File
	if plan.FirstID != 0 {
		namespaces, err := userns.New(plan.FirstID)
		if err != nil {
			return Root{}, fmt.Errorf("making a user namespace: %w", err)
		}
		user = namespaces["user"]
		defer user.Close()
	}

	err = overlay.OnThread(func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return os.NewSyscallError("unshare", err)
		}
		if err := mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return err
		}

		root.MountNS, err = os.Open("/proc/thread-self/ns/mnt")
		if err != nil {
			return err
		}
		if err := r.enterRoot(user, points); err != nil {
			return err
		}
		if err := restrictMount("/", readOnly); err != nil {
			return err
		}

		root.Dir, err = os.OpenFile("/", unix.O_PATH|unix.O_DIRECTORY, 0)
		return err
	})
	if err != nil {
		root.Close()
		return Root{}, err
	}

	return root, nil
}

// enterRoot gives a thread with a mount namespace of its own the run's root and its Sources. user may be nil.
func (r *run) enterRoot(user *os.File, points []string) error {
	trees := files{}
	defer trees.close()

	if err := r.cloneSources(trees, func(Source) bool { return true }); err != nil {
		return err
	}
	if user != nil {
		if err := errors.Join(mapLayers(r.plan.Layers, user), r.mapSources(trees, user)); err != nil {
			return err
		}
	}

	if err := r.mountRoot(); err != nil {
		return err
	}
	if err := pivotRoot(r.path(RootDir)); err != nil {
		return err
	}

	// From here on, no link of the container leads out of its root. The container may have moved a mount point away,
	// which must not cost it the other files.
	for i, point := range points {
		const flags = unix.MOVE_MOUNT_F_EMPTY_PATH | unix.MOVE_MOUNT_T_SYMLINKS
		err := unix.MoveMount(descriptor(trees[strconv.Itoa(i)]), "", unix.AT_FDCWD, point, flags)
		if err == nil {
			err = restrictMount(point, r.plan.Sources[i].ReadOnly)
		}
		if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ENOTDIR) {
			return fmt.Errorf("volume %s: %w", r.plan.Sources[i].Name, err)
		}
	}

	return nil
}

func restrictMount(point string, readOnly bool) error {
	flags := uintptr(unix.MS_BIND | unix.MS_REMOUNT | unix.MS_NODEV | unix.MS_NOEXEC | unix.MS_NOSUID)
	if readOnly {
		flags |= unix.MS_RDONLY
	}
	return mount("", point, "", flags, "")
}

// Reopen returns other descriptors of the same root.
func (r Root) Reopen() (other Root, err error) {
	other.Dir, err = os.OpenFile(fdPath(r.Dir), unix.O_PATH|unix.O_DIRECTORY, 0)
	if err == nil {
		other.MountNS, err = os.Open(fdPath(r.MountNS))
	}
	if err != nil {
		other.Close()
		return Root{}, fmt.Errorf("opening the container's root: %w", err)
	}

	return other, nil
}
