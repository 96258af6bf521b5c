package pressure

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
)

func TestQuotasFollowTheFreeRoomButNotIntoAShortage(t *testing.T) {
	var spare int64
	m := &Monitor{cfg: Config{
		Disk:  100,
		Bound: func(_ uint64, most poddisk.Amount) { spare = most.Bytes },
	}}

	for _, step := range []struct{ free, spare int64 }{
		{1000, 950},
		{990, 950}, // hardly a change
		{500, 450},
		{110, 60},
		{20, 60}, // the neighbours of the cause keep what they had
		{800, 750},
	} {
		m.measureDisks(Room{DiskBytes: 2000, DiskFreeBytes: step.free})
		if spare != step.spare {
			t.Errorf("with %d bytes free, a quota may grow by %d; want %d", step.free, spare, step.spare)
		}
	}
}

// A pod that moves its files from one volume to another hardly changes the free room.
func TestQuotasAreRenewedWhilePodsWrite(t *testing.T) {
	renewals := 0
	m := &Monitor{cfg: Config{Disk: 100, Bound: func(uint64, poddisk.Amount) { renewals++ }}}

	for _, step := range []struct {
		free     int64
		renewals int
	}{
		{1000, 1},
		{1000, 1}, // an idle node
		{999, 2},
		{1000, 3},
		{99, 3}, // a shortage
		{98, 3},
	} {
		m.measureDisks(Room{DiskBytes: 2000, DiskFreeBytes: step.free})
		if renewals != step.renewals {
			t.Errorf("%d renewals with %d bytes free; want %d", renewals, step.free, step.renewals)
		}
	}
}

func TestDiskThatFillsFastIsSeenAtItsThreshold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		began := time.Now()
		m := New(Config{
			Dir:     t.TempDir(),
			Disk:    500,
			Reserve: -1,
			Measure: func() Room {
				return Room{DiskBytes: 4000, DiskFreeBytes: 3700 - time.Since(began).Milliseconds()}
			},
			Pods: func() []Pod { return nil },
			ReportDisk: func(reason string) {
				if reason != "" {
					cancel()
				}
			},
			ReportMemory: func(string) {},
			ReportPIDs:   func(string) {},
		})

		if err := m.Run(ctx); err != nil || m.Room().DiskFreeBytes < 400 {
			t.Errorf("%v; it was seen with %d bytes free", err, m.Room().DiskFreeBytes)
		}
	})
}
