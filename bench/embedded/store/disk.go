package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

const (
	plainWriters   = 3
	plainFileBytes = 32 << 20
)

// measurePlainWriters measures what the disk delivers without a store, for each of contender.Loads with large values.
// Three writers each overwrite a file, with the values of all callers in each synced write. The arguments are DURATION,
// for each load, and DIR.
func measurePlainWriters(_ context.Context, args []string) (f contender.Figures, _ error) {
	d, dir, err := contender.ParseDurationAndDir(args)
	if err != nil {
		return f, err
	}

	noise := make([]byte, plainFileBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // never fails

	var files []wal.File
	for i := range plainWriters {
		file, err := wal.OS().Create(filepath.Join(dir, fmt.Sprint(i)))
		if err != nil {
			return f, err
		}
		defer file.Close() //nolint:errcheck // each write was synced

		if err := file.WriteSync(noise, 0); err != nil {
			return f, err
		}
		files = append(files, file)
	}

	f.Throughput.Puts = map[string]float64{}
	for _, l := range contender.Loads {
		if !l.HasLargeValues() {
			continue
		}

		rates, errs := make([]float64, len(files)), make([]error, len(files))
		var wg sync.WaitGroup
		for i, file := range files {
			wg.Go(func() { rates[i], errs[i] = measureSyncedWrites(file, noise[:l.ValueBytes*l.Callers], d) })
		}

		wg.Wait()
		if err := errors.Join(errs...); err != nil {
			return f, fmt.Errorf("writing %s: %w", l, err)
		}
		f.Throughput.Puts[l.String()] = slices.Min(rates) * float64(l.Callers)
	}

	return f, nil
}

// measureSyncedWrites returns how often per second it has written and synced the batch.
func measureSyncedWrites(file wal.File, batch []byte, d time.Duration) (float64, error) {
	began, writes := time.Now(), 0
	for ; time.Since(began) < d; writes++ {
		slot := writes % (plainFileBytes / len(batch))
		if err := file.WriteSync(batch, int64(slot*len(batch))); err != nil {
			return 0, err
		}
	}
	return float64(writes) / time.Since(began).Seconds(), nil
}
