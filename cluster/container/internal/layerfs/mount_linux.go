package layerfs

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/loopdev"
	"github.com/clusterparts/clusterparts/internal/statfs"
)

// The directories at the top of the file system.
const (
	UpperDir = "upper"
	WorkDir  = "work"
	RunDir   = "run" // for the other files that the container can write, such as /etc/hosts
)

// FS is a mount that only its descriptor holds. Only Usage may be called during or after Close.
type FS struct {
	mu    sync.Mutex // held across statfs and close
	top   *os.File
	usage statfs.Info // the last
}

// Open mounts an image.
func Open(image string) (*FS, error) {
	device, err := awaitDevice(image)
	if err != nil {
		return nil, fmt.Errorf("attaching the layer's image to a loop device: %w", err)
	}
	defer device.Close()

	top, err := mountDevice(device.Name())
	if err != nil {
		return nil, fmt.Errorf("mounting the layer's image: %w", err)
	}

	return &FS{top: top}, nil
}

// Mount is Open for a thread with a mount namespace of its own, which gets the file system at target.
func Mount(image, target string) error {
	f, err := Open(image)
	if err != nil {
		return err
	}
	defer f.Close()

	if err := os.MkdirAll(target, 0o755); err != nil {
		return err
	}

	err = unix.MoveMount(int(f.top.Fd()), "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH)
	return os.NewSyscallError("move_mount", err)
}

// Path returns the path of a name in the file system, which holds in this process until Close.
func (f *FS) Path(name string) string {
	return "/proc/self/fd/" + strconv.Itoa(int(f.top.Fd())) + "/" + name
}

// Usage returns the present figures of the file system, or after Close the last.
func (f *FS) Usage() statfs.Info {
	f.mu.Lock()
	defer f.mu.Unlock()

	if usage, err := statfs.OfFile(f.top); err == nil {
		f.usage = usage
	}
	return f.usage
}

// HasFailed reports whether the kernel has stopped all writes after an error. That lasts until the last mount ends.
// Recent kernels do not show it in the flags of the mount.
func (f *FS) HasFailed() bool {
	file, err := os.OpenFile(f.Path(ballastFile), os.O_WRONLY, 0)
	if err == nil {
		file.Close()
	}
	return errors.Is(err, unix.EROFS) || errors.Is(err, unix.EIO)
}

// Close does nothing for nil. If it ends the last mount, it waits until the image has all writes.
func (f *FS) Close() {
	if f == nil {
		return
	}

	f.Usage()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.top.Close()
}

func mountDevice(device string) (*os.File, error) {
	config, err := unix.Fsopen("ext4", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("fsopen", err)
	}
	defer unix.Close(config)

	// Zeroing the inode tables would only cost time, and writing on after an error would spread the damage.
	err = errors.Join(
		unix.FsconfigSetString(config, "source", device),
		unix.FsconfigSetFlag(config, "discard"),
		unix.FsconfigSetFlag(config, "noinit_itable"),
		unix.FsconfigSetString(config, "errors", "remount-ro"),
	)
	if err != nil {
		return nil, os.NewSyscallError("fsconfig", err)
	}

	err = unix.FsconfigCreate(config)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EUCLEAN) || errors.Is(err, unix.EBADMSG) {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	} else if err != nil {
		return nil, os.NewSyscallError("fsconfig", err)
	}

	fd, err := unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("fsmount", err)
	}

	return os.NewFile(uintptr(fd), device), nil
}

// A device that the kernel is freeing cannot be opened, and still has its image's lock.
const devicePatience, deviceInterval = 5 * time.Second, 5 * time.Millisecond

func awaitDevice(image string) (*os.File, error) {
	for waited := time.Duration(0); ; waited += deviceInterval {
		device, err := openDevice(image)
		if !errors.Is(err, loopdev.ErrNotAttached) || waited >= devicePatience {
			return device, err
		}
		time.Sleep(deviceInterval)
	}
}

// openDevice relies on a device holding its open file, and so that file's lock. Two devices for one image would be two
// file systems that overwrite each other.
func openDevice(image string) (*os.File, error) {
	file, err := os.OpenFile(image, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	err = lockImage(file)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return loopdev.Find(file)
	} else if err != nil {
		return nil, err
	}

	// Without direct I/O each page would be in memory twice. The kernel ignores the flag where it cannot follow it.
	return loopdev.Attach(file, unix.LO_FLAGS_DIRECT_IO)
}

func lockImage(file *os.File) error {
	return os.NewSyscallError("flock", unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB))
}
