package pressure

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	checkPeriod = 5 * time.Second
	// A file system that has given up refuses any write. Only a sync reaches the device, and wears it.
	checksPerSync = 12
	checkFile     = "disk-check"
)

// DiskCheck finds out whether a disk has failed.
type DiskCheck struct {
	// Check returns an error while the disk has failed.
	Check func() error
	// Patience is how long Check may take before the disk counts as failed.
	Patience time.Duration
	// Report gets the reason for the node's condition, or "".
	Report func(reason string)
}

// Run checks the disk until ctx ends. It waits for a check that hangs.
func (c DiskCheck) Run(ctx context.Context) {
	for retry.Sleep(ctx, checkPeriod) {
		reported := make(chan struct{})
		hung := time.AfterFunc(c.Patience, func() {
			defer close(reported)
			c.Report("its disk does not answer")
		})

		err := retry.CatchPanic(c.Check)
		if !hung.Stop() {
			<-reported
		}

		if err != nil {
			c.Report("its disk has failed: " + err.Error())
		} else {
			c.Report("")
		}
	}
}

// CheckByWriting returns a Check that writes a small file in dir, and removes it. A full disk has not failed. Calls
// must not overlap.
func CheckByWriting(dir string) func() error {
	var checks int
	var failure error

	return func() error {
		checks++
		err := writeAndRemove(filepath.Join(dir, checkFile), failure != nil || checks%checksPerSync == 0)

		failure = nil
		for _, fault := range []error{syscall.EROFS, syscall.EIO, syscall.ENXIO, syscall.ENODEV, syscall.ESTALE} {
			if errors.Is(err, fault) {
				failure = fault // without the step, since each new reason is a write to the store
			}
		}

		return failure
	}
}

func writeAndRemove(path string, sync bool) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}

	_, err = f.WriteString("ok\n")
	if err == nil && sync {
		err = f.Sync()
	}

	closeErr := f.Close()
	return errors.Join(err, closeErr, os.Remove(path))
}
