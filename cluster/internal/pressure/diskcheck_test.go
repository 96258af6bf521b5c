package pressure

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestADiskThatFailsOrHangsIsReportedUntilItIsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		checks := []func() error{
			func() error { return nil },
			func() error { return syscall.EIO },
			func() error { time.Sleep(time.Hour); return nil },
			func() error { cancel(); return nil },
		}

		reports := make(chan string, 10)
		DiskCheck{
			Patience: time.Minute,
			Report:   func(reason string) { reports <- reason },
			Check: func() error {
				next := checks[0]
				checks = checks[1:]
				return next()
			},
		}.Run(ctx)

		var got []string
		for len(reports) > 0 {
			got = append(got, <-reports)
		}

		want := []string{"", "its disk has failed: " + syscall.EIO.Error(), "its disk does not answer", "", ""}
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestCheckByWritingLeavesNothingAndBlamesOnlyTheDisk(t *testing.T) {
	dir := t.TempDir()
	check := CheckByWriting(dir)
	for range checksPerSync {
		if err := check(); err != nil {
			t.Fatal(err)
		}
	}

	if entries, err := os.ReadDir(dir); err != nil || len(entries) > 0 {
		t.Errorf("it has left %v, %v", entries, err)
	}
	if err := CheckByWriting(filepath.Join(dir, "missing"))(); err != nil {
		t.Errorf("a missing directory counts as a failed disk: %v", err)
	}
}
