package volume

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"time"
	"unsafe"

	"github.com/clusterparts/clusterparts/cluster/internal/host/loopdev"
	"github.com/clusterparts/clusterparts/internal/rmtree"
	"github.com/clusterparts/clusterparts/internal/statfs"
	"golang.org/x/sys/unix"
)

const (
	blockSize    = 4096
	minImageSize = 16 << 20 // a smaller file system has no journal

	// ext4ResizeFS is EXT4_IOC_RESIZE_FS, _IOW('f', 16, __u64). The direction's bits, which vary by architecture, come
	// from another _IOW.
	ext4ResizeFS = unix.FS_IOC_SETFLAGS&0xe0000000 | 8<<16 | 'f'<<8 | 16
)

func imageSize(size int64) int64 {
	return max((size+blockSize-1)/blockSize*blockSize, minImageSize)
}

// allocate takes the room now, since a file system that meets a full disk below it loses writes that it has accepted.
func allocate(f *os.File, size int64) error {
	disk, err := statfs.OfFile(f)
	if err != nil {
		return err
	}

	var file unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &file); err != nil {
		return &fs.PathError{Op: "stat", Path: f.Name(), Err: err}
	}

	// A call that fails keeps what it has got, and would fill the disk of the node's store.
	if lacking := size - file.Blocks*512; lacking > disk.Available {
		return fmt.Errorf("allocating %d bytes: %w", size, unix.ENOSPC)
	}

	return os.NewSyscallError("fallocate", unix.Fallocate(int(f.Fd()), 0, 0, size))
}

func allocateDurably(f *os.File, size int64) error {
	if err := allocate(f, size); err != nil {
		return err
	}
	return f.Sync()
}

// fillHoles is for an image that has been trimmed, or copied as a sparse file.
func fillHoles(image *os.File) error {
	var file unix.Stat_t
	if err := unix.Fstat(int(image.Fd()), &file); err != nil || file.Blocks*512 >= file.Size {
		return os.NewSyscallError("fstat", err)
	}
	return allocate(image, file.Size)
}

func runTool(ctx context.Context, name string, args ...string) error {
	path, err := loopdev.FindTool(name)
	if err != nil {
		return err
	}

	if out, err := exec.CommandContext(ctx, path, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, bytes.TrimSpace(out))
	}

	return nil
}

// replaceImage has fill write a new image, which takes the place of the old one only when it is whole. Each attempt has
// a directory of its own, since the tools of a node process that was killed may still run.
func (l local) replaceImage(size int64, fill func(f *os.File) error) error {
	if err := rmtree.Remove(l.join("new")); err != nil {
		return fmt.Errorf("removing an unfinished image: %w", err)
	}
	if err := os.MkdirAll(l.join("new"), 0o700); err != nil {
		return err
	}
	defer rmtree.Remove(l.join("new")) //nolint:errcheck // else the next attempt does

	f, err := os.CreateTemp(l.join("new"), "image")
	if err != nil {
		return err
	}
	defer f.Close()

	if err := allocate(f, size); err != nil {
		return err
	}
	if err := fill(f); err != nil {
		return err
	}
	if err := allocateDurably(f, size); err != nil { // the tools make holes
		return err
	}

	if err := os.Rename(f.Name(), l.image()); err != nil {
		return err
	}

	syncParents(l.image())
	return nil
}

func (l local) makeImage(ctx context.Context, size int64) error {
	control, err := os.OpenFile(loopdev.Control, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("a volume with an enforced size needs root: %w", err)
	}

	control.Close()
	return l.replaceImage(imageSize(size), func(f *os.File) error {
		content := l.join("new", "content")
		if err := os.MkdirAll(filepath.Join(content, filepath.Base(l.data())), 0o755); err != nil {
			return err
		}
		return runTool(ctx, "mkfs.ext4", "-qF", "-m0", fmt.Sprint("-b", blockSize), "-Enodiscard,lazy_itable_init=0",
			"-d", content, f.Name())
	})
}

var errImageInUse = errors.New("it grows when no pod has it mounted")

// growImage asks the kernel if the image is mounted. Otherwise it grows a copy, since resize2fs does not survive a
// power cut.
func (l local) growImage(ctx context.Context, size int64) error {
	size = imageSize(size)
	if l.isMounted() {
		return l.growMounted(size)
	}

	old, err := l.lockImage()
	if err != nil {
		return err
	}
	defer old.Close()

	info, err := old.Stat()
	if err != nil {
		return err
	}

	// An image that is larger already is left from growth that has failed half-way, so its file system may not be.
	return l.replaceImage(max(size, info.Size()), func(f *os.File) (err error) {
		for err == nil {
			_, err = io.CopyN(f, old, 64<<20)
			err = cmp.Or(ctx.Err(), err)
		}

		if !errors.Is(err, io.EOF) {
			return fmt.Errorf("copying its image: %w", err)
		}

		err = runTool(ctx, "e2fsck", "-fp", f.Name())
		if exit, ended := errors.AsType[*exec.ExitError](err); err != nil && (!ended || exit.ExitCode() != 1) {
			// 1: it has repaired.
			return err
		}

		return runTool(ctx, "resize2fs", f.Name())
	})
}

func (l local) growMounted(size int64) error {
	top, err := os.Open(l.mountPoint())
	if err != nil {
		return err
	}
	defer top.Close()

	image, err := os.OpenFile(l.image(), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer image.Close()

	info, err := image.Stat()
	if err != nil {
		return err
	}

	size = max(size, info.Size())
	if !mayResize() {
		return fmt.Errorf("%w, since the node lacks CAP_SYS_RESOURCE", errImageInUse)
	}

	device, err := loopdev.Find(image)
	if err != nil {
		return err
	}
	defer device.Close()

	if err := allocateDurably(image, size); err != nil {
		return err
	}
	if err := unix.IoctlSetInt(int(device.Fd()), unix.LOOP_SET_CAPACITY, 0); err != nil {
		return os.NewSyscallError("LOOP_SET_CAPACITY", err)
	}

	blocks := uint64(size / blockSize)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, top.Fd(), ext4ResizeFS, uintptr(unsafe.Pointer(&blocks)))
	if errno != 0 {
		return fmt.Errorf("%w, since the kernel refuses: %w", errImageInUse, errno)
	}

	return os.NewSyscallError("syncfs", unix.Syncfs(int(top.Fd())))
}

func mayResize() bool {
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	return err == nil && sets[0].Effective&(1<<unix.CAP_SYS_RESOURCE) != 0
}

// lockImage opens the image, unless a loop device has it. The device holds the open file, and so its lock, whichever
// mount namespace keeps it alive. Two devices for one image would be two file systems that overwrite each other.
func (l local) lockImage() (*os.File, error) {
	f, err := os.OpenFile(l.image(), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}

	if err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
		return f, nil
	}

	f.Close()
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, errImageInUse
	}

	return nil, os.NewSyscallError("flock", err)
}

func (l local) isMounted() bool {
	var inner, outer unix.Stat_t
	return unix.Stat(l.mountPoint(), &inner) == nil && unix.Stat(string(l), &outer) == nil && inner.Dev != outer.Dev
}

func (l local) mount() error {
	if l.isMounted() {
		return nil
	}

	device, err := l.awaitDevice()
	if err != nil {
		return fmt.Errorf("attaching its image to a loop device: %w", err)
	}
	defer device.Close()

	if err := os.MkdirAll(l.mountPoint(), 0o755); err != nil {
		return err
	}

	// Zeroing inode tables in the background would make holes in the image. Writing on after an error would spread the
	// damage.
	err = unix.Mount(device.Name(), l.mountPoint(), "ext4", unix.MS_NODEV, "noinit_itable,errors=remount-ro")
	if err != nil {
		return &fs.PathError{Op: "mount", Path: l.image(), Err: err}
	}

	return nil
}

// awaitDevice waits for a device that the kernel is freeing, which cannot be opened and still has the image's lock. A
// device outlasts its mount while another program, such as udev, looks at it.
func (l local) awaitDevice() (*os.File, error) {
	const patience, interval = 5 * time.Second, 10 * time.Millisecond

	for waited := time.Duration(0); ; waited += interval {
		device, err := l.openDevice()
		if !errors.Is(err, loopdev.ErrNotAttached) || waited >= patience {
			return device, err
		}
		time.Sleep(interval)
	}
}

func (l local) openDevice() (*os.File, error) {
	image, err := l.lockImage()
	if err == nil {
		defer image.Close()
		if err := fillHoles(image); err != nil {
			return nil, err
		}
		return loopdev.Attach(image, 0)
	}

	if !errors.Is(err, errImageInUse) {
		return nil, err
	}

	image, err = os.Open(l.image())
	if err != nil {
		return nil, err
	}
	defer image.Close()

	return loopdev.Find(image)
}

// unmount detaches the mount if it is busy: whoever still has a file open keeps the device, and its lock.
func (l local) unmount() error {
	if !l.isMounted() {
		return nil
	}
	if err := unix.Unmount(l.mountPoint(), unix.MNT_DETACH); err != nil {
		return &fs.PathError{Op: "unmount", Path: l.mountPoint(), Err: err}
	}
	return nil
}
