package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// idleWatch measures how fast some counters of idle clusters grow.
type idleWatch struct {
	settle, window time.Duration
	read           func(*nodeGroup) ([]float64, error)
}

// measureIdleTraffic has a window with one round of probes on new connections.
func measureIdleTraffic(ctx context.Context) (r [2]idleTraffic, _ error) {
	watch := idleWatch{settle: 12 * time.Second, window: 30 * time.Second, read: (*nodeGroup).readTraffic}
	rates, err := watch.measureAll(ctx, &nodeGroup{role: "store"}, &nodeGroup{role: "raft"})
	if err != nil {
		return r, err
	}

	for i, rate := range rates {
		r[i] = idleTraffic{bytes: rate[0] / 3, packets: rate[1] / 3, wakeups: rate[2] / 3}
	}
	return r, nil
}

// measureIdleWrites has a window with one consistency check, which is the rarest periodic write.
func measureIdleWrites(ctx context.Context) (idleWrites, error) {
	if _, err := exec.LookPath("mkfs.ext4"); err != nil {
		return idleWrites{}, fmt.Errorf("%w: %w", errUnjudged, err)
	}
	if err := unix.Access("/dev/loop-control", unix.W_OK); err != nil {
		return idleWrites{}, fmt.Errorf("%w: using loop devices: %w", errUnjudged, err)
	}

	watch := idleWatch{settle: 90 * time.Second, window: 10 * time.Minute, read: (*nodeGroup).readWrittenSectors}
	rates, err := watch.measureAll(ctx, &nodeGroup{role: "store", hasDevices: true},
		&nodeGroup{role: "probing-store", hasDevices: true}, &nodeGroup{role: "server", hasDevices: true})
	if err != nil {
		return idleWrites{}, err
	}

	daily := func(sectors []float64) float64 { return slices.Max(sectors) * 512 * 86400 / 1e6 }
	return idleWrites{
		store: daily(rates[0]), probingStore: daily(rates[1]), server: daily(rates[2][:3]), worker: daily(rates[2][3:]),
	}, nil
}

// measureAll runs the groups side by side, and returns the growth of each counter in a second.
func (w idleWatch) measureAll(ctx context.Context, groups ...*nodeGroup) ([][]float64, error) {
	rates := make([][]float64, len(groups))
	all, ctx := errgroup.WithContext(ctx)
	for i, g := range groups {
		all.Go(func() (err error) {
			rates[i], err = w.measureGroup(ctx, g)
			return prefixError(g.role, err)
		})
	}
	return rates, all.Wait()
}

func (w idleWatch) measureGroup(ctx context.Context, g *nodeGroup) ([]float64, error) {
	defer g.close()
	if err := g.start(ctx); err != nil {
		return nil, err
	}

	before, err := w.readAfter(ctx, w.settle, g)
	if err != nil {
		return nil, err
	}

	rates, err := w.readAfter(ctx, w.window, g)
	for i := range rates {
		rates[i] = (rates[i] - before[i]) / w.window.Seconds()
	}
	return rates, err
}

func (w idleWatch) readAfter(ctx context.Context, pause time.Duration, g *nodeGroup) ([]float64, error) {
	if !retry.Sleep(ctx, pause) {
		return nil, ctx.Err()
	}

	for node := range g.processes {
		if _, err := os.Stat(g.procOf(node) + "/exe"); err != nil {
			return nil, fmt.Errorf("node %d has exited: %w", node, err)
		}
	}
	return w.read(g)
}

// readTraffic returns the bytes, the packets and the wakeups of all nodes together.
func (g *nodeGroup) readTraffic() ([]float64, error) {
	bytes, err := readKernelCounter(g.procOf(0)+"/net/dev", "lo:", 0)
	if err != nil {
		return nil, err
	}
	packets, err := readKernelCounter(g.procOf(0)+"/net/dev", "lo:", 1)
	if err != nil {
		return nil, err
	}

	var wakeups float64
	for node := range g.processes {
		threads, _ := filepath.Glob(g.procOf(node) + "/task/*/status") // the pattern is valid
		for _, thread := range threads {
			switches, err := readKernelCounter(thread, "\nvoluntary_ctxt_switches:", 0)
			if err != nil {
				return nil, err
			}
			wakeups += switches
		}
	}

	return []float64{bytes, packets, wakeups}, nil
}

// readWrittenSectors returns a count for each node's device.
func (g *nodeGroup) readWrittenSectors() (all []float64, _ error) {
	for node := range len(g.processes) {
		var dir unix.Stat_t
		if err := unix.Stat(g.procOf(node)+"/root"+g.dirOf(node), &dir); err != nil {
			return nil, fmt.Errorf("finding the device of node %d: %w", node, err)
		}

		path := fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(dir.Dev), unix.Minor(dir.Dev))
		sectors, err := readKernelCounter(path, "", 6)
		if err != nil {
			return nil, err
		}
		all = append(all, sectors)
	}

	return all, nil
}

// readKernelCounter returns the number at an index among those that follow a label in a file.
func readKernelCounter(path, label string, index int) (float64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}

	_, rest, _ := strings.Cut(string(text), label)
	fields := strings.Fields(rest)
	if index >= len(fields) {
		return 0, fmt.Errorf("%s has no counter %d after %q", path, index, label)
	}
	return strconv.ParseFloat(fields[index], 64)
}
