//go:build !linux && !darwin && !freebsd

package machines

import (
	"errors"
	"os"
	"os/exec"
)

func startWithLock(*exec.Cmd, *os.File) error { return errors.ErrUnsupported }
func killGroup(int) error                     { return errors.ErrUnsupported }

func isLocked(path string) (bool, error) {
	_, err := os.Stat(path)
	return false, err
}
