// Package suspicion finds the machines that may have lost power, seconds before their leases end. The result only
// steers traffic. cluster/DESIGN.md has the reasons.
package suspicion

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	// A server may lose all its workers at once.
	maxProbesInFlight  = 128
	maxProbesPerSecond = 200 // that repeat an earlier one

	// MaxSuspects bounds what is sent to each node. With more, some stay in use until their leases end.
	MaxSuspects = 512

	publishInterval = 100 * time.Millisecond // so that the failure of a rack makes few updates
)

// Config is what a detector needs of its node. Its functions must not block.
type Config struct {
	Network clusterparts.Network
	Timeout time.Duration // of a probe

	// Doubt reports whether there is a reason to probe a node now, and returns a TCP address on the node's machine. It
	// is called concurrently.
	Doubt func(node string) (addr string, isDoubted bool)
	// Publish gets the sorted names of the suspects after each change, and may keep them.
	Publish func(suspects []string)
}

// Detector suspects a node while the node is in doubt and its machine does not respond to a connection attempt, or
// while another node reports it. A rejected connection is a response: the machine runs, and so may its pods. An idle
// detector does nothing. It is safe for concurrent use.
type Detector struct {
	cfg      Config
	wake     chan struct{}
	inFlight chan struct{}

	mu      sync.Mutex
	pending map[string]bool // the nodes that Check has named
	probed  map[string]bool // the nodes that have a goroutine; true if the last probe got no response
	reports map[string]report
}

type report struct {
	suspects []string
	expiry   *time.Timer // nil: none
}

// NewDetector returns a detector that does nothing until Run is called.
func NewDetector(cfg Config) *Detector {
	return &Detector{
		cfg:      cfg,
		wake:     make(chan struct{}, 1),
		inFlight: make(chan struct{}, maxProbesInFlight),
		pending:  map[string]bool{},
		probed:   map[string]bool{},
		reports:  map[string]report{},
	}
}

// Check is called whenever a doubt about a node may have begun. The detector notices by itself when it ends.
func (d *Detector) Check(node string) {
	d.change(func() { d.pending[node] = true })
}

// Report replaces the suspects of a source. They count for a lifetime or, if that is 0, until its next report.
func (d *Detector) Report(source string, suspects []string, lifetime time.Duration) {
	d.change(func() {
		if earlier := d.reports[source].expiry; earlier != nil {
			earlier.Stop()
		}

		r := report{suspects: suspects}
		if lifetime > 0 {
			r.expiry = time.AfterFunc(lifetime, func() { d.expireReport(source, &r) })
		}
		d.reports[source] = r
	})
}

func (d *Detector) expireReport(source string, r *report) {
	d.change(func() {
		if d.reports[source].expiry == r.expiry {
			delete(d.reports, source)
		}
	})
}

func (d *Detector) change(edit func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	edit()
	chans.Signal(d.wake)
}

// Silent returns the sorted names of the nodes that this detector's own probes suspect.
func (d *Detector) Silent() (silent []string) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for node, isSilent := range d.probed {
		if isSilent {
			silent = append(silent, node)
		}
	}

	slices.Sort(silent)
	return silent
}

// Run probes and publishes until ctx ends. It is called once.
func (d *Detector) Run(ctx context.Context) {
	var probes sync.WaitGroup
	defer d.stopExpiries()
	defer probes.Wait()

	var published []string
	for {
		select {
		case <-d.wake:
		case <-ctx.Done():
			return
		}

		for _, node := range d.takePending() {
			if _, isDoubted := d.cfg.Doubt(node); isDoubted {
				d.change(func() { d.probed[node] = false })
				probes.Go(func() { d.probeWhileDoubted(ctx, node) })
			}
		}

		if suspects := d.listSuspects(); !slices.Equal(suspects, published) {
			published = suspects
			d.cfg.Publish(suspects)
			retry.Sleep(ctx, publishInterval)
		}
	}
}

// takePending leaves the nodes that are being probed, since their goroutine may be about to end.
func (d *Detector) takePending() (nodes []string) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for node := range d.pending {
		if _, isProbed := d.probed[node]; !isProbed {
			nodes = append(nodes, node)
			delete(d.pending, node)
		}
	}

	return nodes
}

func (d *Detector) listSuspects() []string {
	suspects := d.Silent()

	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range d.reports {
		suspects = append(suspects, r.suspects...)
	}

	slices.Sort(suspects)
	suspects = slices.Compact(suspects)
	return suspects[:min(len(suspects), MaxSuspects)]
}

func (d *Detector) stopExpiries() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for r := range maps.Values(d.reports) {
		if r.expiry != nil {
			r.expiry.Stop()
		}
	}
}

func (d *Detector) probeWhileDoubted(ctx context.Context, node string) {
	defer d.change(func() { delete(d.probed, node) })

	for addr, isDoubted := d.cfg.Doubt(node); isDoubted; addr, isDoubted = d.cfg.Doubt(node) {
		isSilent := d.probeMachine(ctx, addr)
		if _, isStillDoubted := d.cfg.Doubt(node); !isStillDoubted {
			return
		}

		if !retry.Sleep(ctx, d.recordProbe(node, isSilent)) {
			return
		}
	}
}

// recordProbe returns the pause before the node's next probe.
func (d *Detector) recordProbe(node string, isSilent bool) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.probed[node] != isSilent {
		d.probed[node] = isSilent
		chans.Signal(d.wake)
	}

	return max(2*d.cfg.Timeout, time.Duration(len(d.probed))*time.Second/maxProbesPerSecond)
}

// probeMachine begins its timeout only with its turn, so that waiting is not taken for silence.
func (d *Detector) probeMachine(ctx context.Context, addr string) (isSilent bool) {
	select {
	case d.inFlight <- struct{}{}:
		defer func() { <-d.inFlight }()
	case <-ctx.Done():
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, d.cfg.Timeout)
	defer cancel()

	conn, err := d.cfg.Network.DialContext(ctx, "tcp", addr)
	if err == nil {
		conn.Close()
	}

	return IsSilence(err)
}

// IsSilence reports whether a connection has failed for want of any response, and not by a rejection or a failure on
// this side.
func IsSilence(err error) bool {
	netErr, _ := errors.AsType[net.Error](err)
	return netErr != nil && netErr.Timeout() || platform.IsConnTimedOut(err) || platform.IsHostUnreachable(err)
}
