package raftstore

import (
	"context"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
)

// diskHistory is what the earlier probes have found. prober.diskTurn guards it.
type diskHistory struct {
	probedAt  time.Time // when the last successful full probe began
	writtenAt time.Time // when a write was last seen to succeed in time; zero after a fault
	isFailing bool      // and that was logged

	// The log's totals at the last probe.
	appends    uint64
	appendTime time.Duration
}

// probeDisk does not stop the node on its own error, since nothing is lost yet. It does if the log has failed while it
// was idle: only a restart mends that, and the next entry would stop the node anyway.
func (p *prober) probeDisk(ctx context.Context, q proof.Request) error {
	askedAt := time.Now()
	return p.runDetached(ctx, func() error {
		select {
		case p.diskTurn <- struct{}{}:
			defer func() { <-p.diskTurn }()
		case <-ctx.Done():
			return ctx.Err()
		}

		if p.disk.probedAt.After(askedAt) { // callers that have waited together share a probe
			return nil
		}

		p.countLogWrites(q.Patience)

		var err error
		if q.Depth == proof.Full || !p.passesRoutineCheck() {
			err = p.probeDiskFully()
		}
		if err != nil || ctx.Err() != nil {
			p.disk.writtenAt = time.Time{}
		}
		return err
	})
}

// countLogWrites lets the appends since the last probe stand in for a write of the probe. They clear no fault, because
// the log has its space in advance. An append that fails stops the node.
func (p *prober) countLogWrites(patience time.Duration) {
	counts, total := p.node.logs.AppendTimes.Read()

	var appends uint64
	for _, count := range counts {
		appends += count
	}

	added, took := appends-p.disk.appends, total-p.disk.appendTime
	p.disk.appends, p.disk.appendTime = appends, total

	switch {
	case added == 0 || p.disk.writtenAt.IsZero():
	case took/time.Duration(added) > patience:
		p.disk.writtenAt = time.Time{}
	default:
		p.disk.writtenAt = time.Now()
	}
}

// passesRoutineCheck writes only if nothing was written for Config.ProbeInterval. In doubt, a full probe decides.
func (p *prober) passesRoutineCheck() bool {
	n := p.node
	if p.disk.writtenAt.IsZero() || !n.dir.LooksWritable() {
		return false
	}
	if time.Since(p.disk.writtenAt) < n.cfg.ProbeInterval {
		return true
	}

	p.disk.writtenAt = time.Now()
	return n.dir.RewriteProbe() == nil
}

func (p *prober) probeDiskFully() error {
	began := time.Now()
	err := p.node.dir.ProbeDisk()
	if broken := p.node.dir.Log.Err(); broken != nil {
		p.node.FailStorage(broken)
	}

	if err == nil {
		p.disk.probedAt, p.disk.writtenAt = began, began
	} else if !p.disk.isFailing {
		p.node.log.Warn("the disk takes no writes", "error", err)
	}

	p.disk.isFailing = err != nil
	return err
}
