//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// isolatedVariable is set once the program runs in a network namespace of its own.
const isolatedVariable = "BENCHFLEET_ISOLATED"

// isolateNetwork returns only in a network namespace whose loopback interface carries nothing but the cluster's
// traffic. Elsewhere it runs the program again in such a namespace, and exits with its status.
func isolateNetwork() error {
	if os.Getenv(isolatedVariable) != "" {
		return netns.Loopback()
	}

	status, err := netns.Reexec(isolatedVariable + "=1")
	if err != nil {
		return fmt.Errorf("entering a network namespace: %w", err)
	}

	os.Exit(status)
	return nil
}

// idleCounters only grow.
type idleCounters struct {
	at                     time.Time
	serversCPU, workersCPU float64 // seconds
	bytes, packets         float64
}

// measureIdleCost counts for two of the workers' leases, while nothing changes. The traffic is that of the loopback
// interface, so it has both directions, all headers and TCP's keep-alives, and also what the servers send each other.
func (f *fleet) measureIdleCost(ctx context.Context) (figures, error) {
	if _, _, err := f.settledLeader(ctx); err != nil {
		return nil, err
	}

	// Otherwise the collection of the fill's garbage would fall into some runs and not into others.
	retry.Sleep(ctx, f.Failover/2)
	f.read(ctx, "Process.Live", f.servers)

	before, err1 := f.readIdleCounters(ctx)
	retry.Sleep(ctx, f.Failover)
	after, err2 := f.readIdleCounters(ctx)
	down, _, err3 := f.countDown(ctx, 0)
	if err := errors.Join(err1, err2, err3); err != nil {
		return nil, err
	}

	seconds := after.at.Sub(before.at).Seconds()
	workerSeconds := seconds * float64(f.Workers)
	return figures{
		"serversCores":           (after.serversCPU - before.serversCPU) / seconds,
		"workersCores":           (after.workersCPU - before.workersCPU) / seconds,
		"bytesPerWorkerSecond":   (after.bytes - before.bytes) / workerSeconds,
		"packetsPerWorkerSecond": (after.packets - before.packets) / workerSeconds,
		"down":                   float64(down),
	}, nil
}

func (f *fleet) readIdleCounters(ctx context.Context) (idleCounters, error) {
	c := idleCounters{
		at:         time.Now(),
		serversCPU: f.sum(ctx, "Process.CPU", f.servers),
		workersCPU: f.sum(ctx, "Process.CPU", f.hostsOf("")),
	}

	interfaces, err := os.ReadFile("/proc/self/net/dev")
	if err != nil {
		return c, err
	}

	_, loopback, _ := strings.Cut(string(interfaces), " lo:")
	if _, err := fmt.Sscan(loopback, &c.bytes, &c.packets); err != nil {
		return c, fmt.Errorf("reading the counters of the loopback interface: %w", err)
	}

	return c, nil
}
