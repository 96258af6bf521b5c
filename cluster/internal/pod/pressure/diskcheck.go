package pressure

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	checkPeriod = 5 * time.Second
	checkFile   = "disk-check"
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

// CheckByWriting returns a Check that opens a small file in dir for writing, which a file system that has given up
// rejects. Any change of a file wears the device, even without a sync. So the Check writes only once in an interval,
// and after a failed or slow call. A full disk has not failed. Calls must not overlap.
func CheckByWriting(dir string, interval time.Duration) func() error {
	var nextWrite time.Time

	return func() error {
		began := time.Now()
		isDue := !began.Before(nextWrite)
		err := probeFile(filepath.Join(dir, checkFile), isDue)

		failure := platform.DiskFailure(err) // without the step, since each new reason is a write to the store
		if failure != nil || time.Since(began) > checkPeriod {
			nextWrite = began
		} else if isDue {
			nextWrite = began.Add(interval)
		}

		return failure
	}
}

// probeFile leaves the file in place, since creating and removing it would write several blocks of metadata.
func probeFile(path string, write bool) (err error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()

	if !write {
		return nil
	}
	if _, err := f.WriteString("ok\n"); err != nil {
		return err
	}
	return f.Sync()
}
