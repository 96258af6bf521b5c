//go:build linux || darwin || freebsd

package machines

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
)

func startWithLock(cmd *exec.Cmd, inherited *os.File) error {
	if err := syscall.Flock(int(inherited.Fd()), syscall.LOCK_EX); err != nil {
		return fmt.Errorf("locking %s: %w", inherited.Name(), err)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd.Start()
}

func isLocked(path string) (bool, error) {
	f, err := os.Open(path)
	if err != nil {
		return false, err
	}
	defer f.Close()

	err = syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return true, nil
	}

	return false, os.NewSyscallError("flock", err)
}

func killGroup(pid int) error {
	if err := syscall.Kill(-pid, syscall.SIGKILL); !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return nil
}
