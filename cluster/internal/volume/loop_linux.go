package volume

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

const loopControl = "/dev/loop-control"

// attachLoop returns a new loop device for a file. The kernel frees it when it is neither open nor mounted, so none can
// leak.
func attachLoop(image *os.File) (*os.File, error) {
	control, err := os.OpenFile(loopControl, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer control.Close()

	config := unix.LoopConfig{Fd: uint32(image.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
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

var errNoLoopDevice = errors.New("in use, but by no loop device")

// findLoop opens the loop device that a file has.
func findLoop(image *os.File) (*os.File, error) {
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

	return nil, fmt.Errorf("%s is %w", image.Name(), errNoLoopDevice)
}
