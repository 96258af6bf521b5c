package raftstore

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// prober tries out what this node would need in the next majority: its disk, its state machine, and new connections to
// the other voters.
type prober struct {
	node *raftNode

	// diskTurn is held while the disk is probed, so that a hung disk holds only one goroutine.
	diskTurn chan struct{}
	disk     diskHistory
}

func newProber(n *raftNode) *prober { return &prober{node: n, diskTurn: make(chan struct{}, 1)} }

// handleProbeRequest answers rpc.KindProbe.
func (p *prober) handleProbeRequest(body []byte, reply rpc.ReplyFunc) {
	q, err := proof.DecodeRequest(body)
	if err != nil {
		reply(rpc.Refused, []byte("malformed request"))
		return
	}
	p.node.life.goUnlessStopping(func() { reply(rpc.OK, p.makeReport(p.node.life.ctx, q).Encode()) })
}

// makeReport runs all probes side by side, and returns within q.Patience.
func (p *prober) makeReport(ctx context.Context, q proof.Request) proof.Report {
	n := p.node
	ctx, cancel := context.WithTimeout(ctx, q.Patience)
	defer cancel()

	var probes sync.WaitGroup
	links := make([]error, len(q.Nodes))
	for i, id := range q.Nodes {
		if id != n.id && q.Depth != proof.Light {
			probes.Go(func() { links[i] = p.probeLink(ctx, id) })
		}
	}

	var applies bool
	probes.Go(func() { applies = n.awaitProgress(ctx, q.Applied, func() uint64 { return n.fsm.View().Applied }) })

	// The only voter has no failure to prepare for, so its disk may rest.
	isAlone := len(q.Nodes) == 1 && len(n.Voters()) == 1
	writes := !n.space.isFull.Load() && !n.IsDiskHanging() && (isAlone || p.probeDisk(ctx, q) == nil)
	probes.Wait()

	var findings []proof.Finding
	if !writes {
		findings = append(findings, proof.Finding{Cause: proof.Disk, Node: n.id})
	} else if !applies {
		findings = append(findings, proof.Finding{Cause: proof.Lagging, Node: n.id})
	}

	for i, err := range links {
		if err != nil {
			findings = append(findings, proof.Finding{Cause: classifyLinkError(err), Node: q.Nodes[i], From: n.id})
		}
	}
	for _, id := range n.rpc.RecentTwins() {
		findings = append(findings, proof.Finding{Cause: proof.OtherCluster, Node: id, From: n.id})
	}

	return proof.Report{Boot: n.boot, UnixTime: n.reportedTime().Unix(), Findings: findings}
}

func classifyLinkError(err error) proof.Cause {
	switch {
	case errors.Is(err, rpc.ErrCertificate):
		return proof.Certificate
	case errors.Is(err, rpc.ErrCluster):
		return proof.OtherCluster
	}
	return proof.Unreachable
}

// reportedTime is the clock in this node's reports, which explains rejected certificates and shows skew.
func (n *raftNode) reportedTime() time.Time {
	if cfg := n.cfg.TLS; cfg != nil && cfg.Time != nil {
		return cfg.Time()
	}
	return n.cfg.Now()
}

// probeLink tries up to five times within an RPC timeout, unless the peer refuses. This node may not know a new
// voter's address yet.
func (p *prober) probeLink(ctx context.Context, id datadir.NodeID) error {
	for pause := p.node.rpcTimeout() / 20; ; pause *= 2 {
		err := p.probeLinkHedged(ctx, id)
		if errors.Is(err, rpc.ErrDenied) && !p.node.acl.CanWriteAll(p.node.cfg.Name) {
			return nil // a restricted node may not probe, so this is the answer that it gets over a working link
		}

		isRefused := errors.Is(err, rpc.ErrCertificate) || errors.As(err, new(*rpc.RefusedError))
		if err == nil || isRefused || !retry.Sleep(ctx, pause) {
			return err
		}
	}
}

// probeLinkHedged starts a second attempt if the first has used half of the time, and returns the earlier result. TCP
// sends a lost SYN again only after a second, which is all the time that a probe has on a LAN.
func (p *prober) probeLinkHedged(ctx context.Context, id datadir.NodeID) error {
	deadline, _ := ctx.Deadline()
	hedge := time.NewTimer(time.Until(deadline) / 2)
	defer hedge.Stop()

	results := make(chan error, 2)
	for {
		// Reading the certificate may hang with the disk.
		if !p.node.life.goUnlessStopping(func() { results <- p.node.rpc.ProbeLink(ctx, id) }) {
			return p.node.life.stopReason()
		}

		select {
		case err := <-results:
			return err
		case <-ctx.Done():
			return ctx.Err()
		case <-hedge.C:
		}
	}
}

// runDetached returns the result of probe, or leaves probe running when ctx ends.
func (p *prober) runDetached(ctx context.Context, probe func() error) error {
	result := make(chan error, 1)
	if !p.node.life.goUnlessStopping(func() { result <- probe() }) {
		return p.node.life.stopReason()
	}

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// awaitProgress reports whether a log index reaches target or at least grows, as it does on a node that is only busy.
func (n *raftNode) awaitProgress(ctx context.Context, target uint64, index func() uint64) bool {
	target = min(target, index()+1)
	return n.pollUntil(ctx, func() bool { return index() >= target })
}

// pollUntil reports whether isDone has returned true before ctx ended or the store stopped.
func (n *raftNode) pollUntil(ctx context.Context, isDone func() bool) bool {
	for !isDone() {
		if n.life.sleepUnlessStopped(ctx, min(n.rpcTimeout(), 2*time.Second)/20) != nil {
			return false
		}
	}
	return true
}
