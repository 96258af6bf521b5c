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

func TestCheckByWritingWritesOnceInAnInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for interval, want := range map[time.Duration]int{5 * time.Minute: 1, 30 * time.Second: 2, checkPeriod: 12} {
			dir := t.TempDir()
			check, path := CheckByWriting(dir, interval), filepath.Join(dir, checkFile)

			writes := 0
			for range time.Minute / checkPeriod {
				if err := os.WriteFile(path, nil, 0o600); err != nil {
					t.Fatal(err)
				}
				if err := check(); err != nil {
					t.Fatal(err)
				}

				if text, err := os.ReadFile(path); err != nil || len(text) > 0 {
					writes++
				}
				time.Sleep(checkPeriod)
			}

			if writes != want {
				t.Errorf("%d writes in a minute at an interval of %v, want %d", writes, interval, want)
			}
		}
	})
}

func TestCheckByWritingBlamesOnlyTheDisk(t *testing.T) {
	if err := CheckByWriting(filepath.Join(t.TempDir(), "missing"), time.Minute)(); err != nil {
		t.Errorf("a missing directory counts as a failed disk: %v", err)
	}
}
