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
	maxProbesPerTimeout = 128
	maxProbesPerSecond  = 200 // that repeat an earlier one

	// These are in units of Config.Timeout.
	probePause = 2
	slowMemory = 60 // a Failover, so several renewals, each of which makes a slow link silent anew

	// MaxSuspects bounds what is sent to each node. With more, some stay in use until their leases end.
	MaxSuspects = 512

	// The pause between updates, each of which goes to all workers. The longest still retracts a brief suspicion before
	// UDP flows move.
	minPublishPause, maxPublishPause = 100 * time.Millisecond, time.Second
)

// Doubt is a reason to probe a node.
type Doubt uint8

// The doubts.
const (
	NoDoubt Doubt = iota
	// MayBeGone is of a node whose process may have stopped. Its machine may be turned off at any moment, so it is
	// probed at a steady pace.
	MayBeGone
	// MayBeSlow is of a connection that is silent. Either end may be overloaded. So once a probe has got a response,
	// only a longer silence causes another.
	MayBeSlow
)

// Config is what a detector needs of its node. Its functions must not block.
type Config struct {
	Network clusterparts.Network
	Timeout time.Duration // of a probe

	// Doubt returns the reason to probe a node now, and a TCP address on the node's machine. It is called concurrently.
	Doubt func(node string) (addr string, doubt Doubt)
	// Slack returns the cluster's timing.Timings.Slack, which lengthens the pauses between probes and between updates.
	Slack func() time.Duration
	// Publish gets the sorted names of the suspects after each change, and may keep them.
	Publish func(suspects []string)
}

// Detector suspects a node while the node is in doubt and its machine does not respond to a connection attempt, or
// while another node reports it. A rejected connection is a response: the machine runs, and so may its pods. An idle
// detector does nothing. It is safe for concurrent use.
type Detector struct {
	cfg   Config
	wake  chan struct{}
	turns chan struct{} // of the probes that have begun within the last Timeout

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
		cfg:     cfg,
		wake:    make(chan struct{}, 1),
		turns:   make(chan struct{}, maxProbesPerTimeout),
		pending: map[string]bool{},
		probed:  map[string]bool{},
		reports: map[string]report{},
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
			if _, doubt := d.cfg.Doubt(node); doubt != NoDoubt {
				d.change(func() { d.probed[node] = false })
				probes.Go(func() { d.probeWhileDoubted(ctx, node) })
			}
		}

		if suspects := d.listSuspects(); !slices.Equal(suspects, published) {
			published = suspects
			d.cfg.Publish(suspects)
			retry.Sleep(ctx, min(minPublishPause+d.cfg.Slack()/4, maxPublishPause))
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

// probeWhileDoubted looks at the doubt more often than it probes, so that a suspicion ends with its doubt.
func (d *Detector) probeWhileDoubted(ctx context.Context, node string) {
	defer d.change(func() { delete(d.probed, node) })

	pause := probePause * d.cfg.Timeout
	var due time.Time
	var history silences

	for ; ctx.Err() == nil; retry.Sleep(ctx, pause) {
		if d.takeCheck(node) { // a brief doubt can begin and end within a pause
			history.lastCheck = time.Now()
		}

		_, doubt := d.cfg.Doubt(node)
		if doubt == NoDoubt {
			d.setSilent(node, false)
			if history.tolerated == 0 || history.quietFor() > slowMemory*d.cfg.Timeout {
				return
			}

			history.noteEnd(pause)
			continue
		}

		lasted := history.noteDoubt()
		if time.Now().Before(due) || doubt == MayBeSlow && lasted < history.tolerated {
			continue
		}

		isSilent := d.probeMachine(ctx, node)
		d.setSilent(node, isSilent)
		due = time.Now().Add(d.steadyPause())

		if doubt == MayBeSlow && !isSilent {
			history.tolerated = 2*lasted + pause
		}
	}
}

// takeCheck reports whether Check has named a node that is being probed.
func (d *Detector) takeCheck(node string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()

	wasNamed := d.pending[node]
	delete(d.pending, node)
	return wasNamed
}

func (d *Detector) setSilent(node string, isSilent bool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.probed[node] != isSilent {
		d.probed[node] = isSilent
		chans.Signal(d.wake)
	}
}

// steadyPause bounds the probes that one server sends, and those that it gets from all its workers.
func (d *Detector) steadyPause() time.Duration {
	pause := probePause*d.cfg.Timeout + d.cfg.Slack()

	d.mu.Lock()
	defer d.mu.Unlock()
	return max(pause, time.Duration(len(d.probed))*time.Second/maxProbesPerSecond)
}

// probeMachine begins its timeout only with its turn, so that waiting is not taken for silence. A turn lasts the whole
// timeout, or quick responses would let a slow server dial thousands of its workers at once.
func (d *Detector) probeMachine(ctx context.Context, node string) (isSilent bool) {
	select {
	case d.turns <- struct{}{}:
		time.AfterFunc(d.cfg.Timeout, func() { <-d.turns })
	case <-ctx.Done():
		return false
	}

	addr, doubt := d.cfg.Doubt(node)
	if doubt == NoDoubt {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, d.cfg.Timeout)
	defer cancel()

	conn, err := d.cfg.Network.DialContext(ctx, "tcp", addr)
	if err == nil {
		conn.Close()
	}

	_, doubt = d.cfg.Doubt(node)
	return IsSilence(err) && doubt != NoDoubt
}

// IsSilence reports whether a connection has failed for want of any response, and not by a rejection or a failure on
// this side.
func IsSilence(err error) bool {
	netErr, _ := errors.AsType[net.Error](err)
	return netErr != nil && netErr.Timeout() || platform.IsConnTimedOut(err) || platform.IsHostUnreachable(err)
}
