//go:build linux

package main

import (
	"context"
	"net"
	"sync/atomic"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/scheduler"
)

// The kinds of worker. No process has two.
const (
	labelKind = "kind"
	plain     = "plain"
	doomed    = "doomed"   // the tenth that dies
	sampled   = "sampled"  // they have data planes, and their cost is measured
	stalling  = "stalling" // one more with data planes
)

const sampledWorkers = 19

// Workers has the calls of a child that is many workers.
type Workers struct {
	running, podStarts atomic.Int64
	traffic            traffic
}

// Open returns when one more worker is ready. It runs until the process ends.
func (w *Workers) Open(o Opening, _ *None) error {
	cfg, room := o.nodeConfig(), int64(o.Pods/o.Workers*4/3+2)
	cfg.Labels = clusterparts.Labels{clusterparts.LabelZone: o.Zone, labelKind: o.Kind}
	cfg.Resources = scheduler.Resources{"cpu": room * podCPU, "memory": room * podMemory}
	cfg.Network, cfg.PodNetwork.Network = countingNetwork{traffic: &w.traffic}, clusterparts.SystemNetwork{}
	ctx, cancel := o.bePatient()
	defer cancel()

	if o.Pretend {
		return w.openPretended(ctx, cfg)
	}

	cfg.Run = func(ctx context.Context, _ cluster.Running) error {
		w.podStarts.Add(1)
		w.running.Add(1)
		defer w.running.Add(-1)
		<-ctx.Done()
		return nil
	}

	cfg.Probe = func(context.Context, cluster.Running) error { return nil }
	cfg.Tune = func(p *cluster.Parts) {
		p.Pressure = nil
		if o.Kind == plain || o.Kind == doomed {
			p.Endpoints, p.Policy = nil, nil
		}
		p.Proxy.Network = freePortNetwork{}
	}

	n, err := cluster.Open(cfg)
	if err != nil {
		return err
	}

	return n.WaitReady(ctx)
}

// Running returns the number of pods.
func (w *Workers) Running(_ None, pods *float64) error { //nolint:unparam // net/rpc needs the error
	*pods = float64(w.running.Load())
	return nil
}

// Received returns the bytes that the workers have read from their servers, with those of TLS.
func (w *Workers) Received(_ None, bytes *float64) error { //nolint:unparam // net/rpc needs the error
	*bytes = float64(w.traffic.received.Load())
	return nil
}

// PodStarts returns how often a pod has started.
func (w *Workers) PodStarts(_ None, n *float64) error { //nolint:unparam // net/rpc needs the error
	*n = float64(w.podStarts.Load())
	return nil
}

// Attempts returns how often a worker has greeted a server.
func (w *Workers) Attempts(_ None, n *float64) error { //nolint:unparam // net/rpc needs the error
	*n = float64(w.traffic.attempts.Load())
	return nil
}

// Connections returns how many of the attempts have cost a server a handshake.
func (w *Workers) Connections(_ None, n *float64) error { //nolint:unparam // net/rpc needs the error
	*n = float64(w.traffic.connections.Load())
	return nil
}

// freePortNetwork gives each proxy sockets of its own. On one machine they would contend for the virtual IPs.
type freePortNetwork struct{ clusterparts.SystemNetwork }

func (n freePortNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	host, _, _ := net.SplitHostPort(address)
	return n.SystemNetwork.Listen(ctx, network, net.JoinHostPort(host, "0"))
}
