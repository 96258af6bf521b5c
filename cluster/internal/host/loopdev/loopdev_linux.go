package loopdev

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Control is the device that hands out loop devices.
const Control = "/dev/loop-control"

// Check says why this process cannot make a file system in a file and mount it, or returns nil. It attaches nothing.
func Check() error {
	control, err := os.OpenFile(Control, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("no loop device can be used: %w", err)
	}
	control.Close()

	_, err = FindTool("mkfs.ext4")
	return err
}

// FindTool returns the path of a program of e2fsprogs.
func FindTool(name string) (string, error) {
	path, err := exec.LookPath(name)
	if err != nil { // a service often has no sbin in its PATH
		path, err = exec.LookPath("/sbin/" + name)
	}
	if err != nil {
		return "", fmt.Errorf("%s is missing: install e2fsprogs", name)
	}

	return path, nil
}

// Attach returns a new loop device for a file, with flags such as unix.LO_FLAGS_DIRECT_IO. The kernel frees the device
// when it is neither open nor mounted, so none can leak.
func Attach(image *os.File, flags uint32) (*os.File, error) {
	control, err := os.OpenFile(Control, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer control.Close()

	config := unix.LoopConfig{Fd: uint32(image.Fd()), Info: unix.LoopInfo64{Flags: flags | unix.LO_FLAGS_AUTOCLEAR}}
	for tries := 100; ; tries-- {
		number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, os.NewSyscallError("LOOP_CTL_GET_FREE", err)
		}

		device, err := os.OpenFile(fmt.Sprint("/dev/loop", number), os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}

		if err = unix.IoctlLoopConfigure(int(device.Fd()), &config); err == nil {
			return device, nil
		}

		device.Close()
		if !errors.Is(err, unix.EBUSY) || tries == 0 { // EBUSY: another has been quicker
			return nil, os.NewSyscallError("LOOP_CONFIGURE", err)
		}
	}
}

// ErrNotAttached is the error of Find for a file without a device.
var ErrNotAttached = errors.New("in use, but by no loop device")

// Find opens the loop device that a file has.
func Find(image *os.File) (*os.File, error) {
	var stat unix.Stat_t
	if err := unix.Fstat(int(image.Fd()), &stat); err != nil {
		return nil, os.NewSyscallError("fstat", err)
	}

	attached, _ := filepath.Glob("/sys/block/loop*/loop") // the pattern is valid
	for _, dir := range attached {
		device, err := os.Open("/dev/" + filepath.Base(filepath.Dir(dir)))
		if err != nil {
			continue
		}
		if info, err := unix.IoctlLoopGetStatus64(int(device.Fd())); err == nil && info.Inode == stat.Ino &&
			info.Device == uint64(stat.Dev) { //nolint:unconvert // its type varies
			return device, nil
		}
		device.Close()
	}

	return nil, fmt.Errorf("%s is %w", image.Name(), ErrNotAttached)
}
