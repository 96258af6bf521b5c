package raftstore_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// stopWithDamagedLog puts the keys a to e on a single node, stops it, and damages the entry of c.
func stopWithDamagedLog(t *testing.T, ctx context.Context) (*raftstoretest.Cluster, raftstore.Config) {
	var cfg raftstore.Config
	c := raftstoretest.Empty(t)
	name := c.Add(func(given *raftstore.Config) { given.BootstrapExpect = 1; cfg = *given })
	for _, key := range []string{"a", "b", "c", "d", "e"} {
		mustPut(t, ctx, c.Node(name), key, "value of "+key)
	}

	c.Stop(name)
	d := c.Disk(name)
	for _, file := range d.Names() {
		if b, _ := d.ReadFile(file); bytes.Contains(b, []byte("value of c")) {
			d.WriteFile(file, bytes.Replace(b, []byte("value of c"), []byte("VALUE of c"), 1))
		}
	}

	cfg.FS = d
	return c, cfg
}

func TestRecoverDropsDamagedLog(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c, cfg := stopWithDamagedLog(t, ctx)
		for _, dryRun := range []bool{true, false} {
			if _, err := raftstore.RecoverWith(cfg, raftstore.RecoverOptions{}); !errors.As(err,
				new(*wal.CorruptError)) {
				t.Fatalf("without DropDamaged: %v", err)
			}
			got, err := raftstore.RecoverWith(cfg, raftstore.RecoverOptions{DropDamaged: true, DryRun: dryRun})
			if err != nil || got.Keys != 2 || got.Loss.Entries < 3 ||
				!slices.Equal(got.Loss.Keys, []string{"d", "e"}) || (len(got.Loss.Files) == 0) != dryRun {
				t.Fatalf("DryRun %v: %+v, %+v, %v", dryRun, got, got.Loss, err)
			}
		}

		c.Restart(cfg.Name)
		mustPut(t, ctx, c.Any(), "f", "v")
		if keys := rangeKeys(t, ctx, c.Any(), raftstore.Range{}); keys != "a b f" {
			t.Errorf("the store has %q", keys)
		}
	})
}

func TestRecoverDamagedLogSurvivesPowerLoss(t *testing.T) {
	drop := raftstore.RecoverOptions{DropDamaged: true}
	step := fullOrQuick(1, 4)
	for at, finished := firstSeed(t)%step, false; !finished && !t.Failed(); at += step {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c, cfg := stopWithDamagedLog(t, ctx)
			var calls atomic.Int64
			c.Disk(cfg.Name).Intercept(func(op disk.Op) disk.Fault {
				if op.Kind.Changes() && calls.Add(1) > int64(at) {
					return disk.Fault{Err: disk.ErrPowerLost}
				}
				return disk.Fault{}
			})

			_, err := raftstore.RecoverWith(cfg, drop)
			finished = err == nil

			cfg.FS = c.Disk(cfg.Name).Crash(nil)
			if _, err := raftstore.RecoverWith(cfg, drop); err != nil {
				t.Fatalf("after a power loss at call %d: %v", at, err)
			}
			if got, err := raftstore.Inspect(cfg); err != nil || got.Keys != 2 {
				t.Fatalf("after a power loss at call %d: %+v, %v", at, got, err)
			}
		})
	}
}
