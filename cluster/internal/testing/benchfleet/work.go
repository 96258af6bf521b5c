//go:build linux

package main

import (
	"context"
	"net"
	"sync/atomic"

	"github.com/clusterparts/clusterparts"
)

// work has the counters of a fleet. They only grow.
type work struct {
	attempts, connections, registrations, podStarts, workersCPU float64

	serversCPU map[*child]float64 // a server that has restarted is another child
}

func (f *fleet) readWork(ctx context.Context) work {
	hosts := f.hostsOf("")
	w := work{
		attempts:    f.sum(ctx, "Workers.Attempts", hosts),
		connections: f.sum(ctx, "Workers.Connections", hosts),
		podStarts:   f.sum(ctx, "Workers.PodStarts", hosts),
		workersCPU:  f.sum(ctx, "Process.CPU", hosts),
		serversCPU:  map[*child]float64{},
	}

	servers := f.liveServers()
	for i, seconds := range f.read(ctx, "Process.CPU", servers) {
		w.serversCPU[servers[i]] = seconds
	}

	for _, registrations := range f.read(ctx, "Server.CountRegistrations", servers) {
		w.registrations = max(w.registrations, registrations) // a server may be behind
	}

	return w
}

// addWorkSince adds what an outage has cost.
func (f *fleet) addWorkSince(ctx context.Context, before work, got figures) {
	after, workers := f.readWork(ctx), float64(f.alive)
	got["attemptsPerWorker"] = (after.attempts - before.attempts) / workers
	got["connectionsPerWorker"] = (after.connections - before.connections) / workers
	// All servers may still be replaying their logs.
	got["registrationsPerWorker"] = max(after.registrations-before.registrations, 0) / workers
	got["podRestarts"] = after.podStarts - before.podStarts
	got["workersCPUSeconds"] = after.workersCPU - before.workersCPU

	for server, seconds := range after.serversCPU {
		used := seconds - before.serversCPU[server]
		got["serversCPUSeconds"] += used
		got["busiestCPUSeconds"] = max(got["busiestCPUSeconds"], used)
	}
	got["serversCPUMillisPerWorker"] = 1000 * got["serversCPUSeconds"] / workers
}

// traffic counts what the workers of a process do with their servers.
type traffic struct {
	attempts    atomic.Int64 // connections to which a worker has written; it dials several, and closes all but one
	connections atomic.Int64 // those on which the server has begun its part of the handshake
	received    atomic.Int64 // bytes, with those of TLS
}

type countingNetwork struct {
	clusterparts.SystemNetwork
	traffic *traffic
}

func (n countingNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.SystemNetwork.DialContext(ctx, network, address)
	if tcp, isTCP := c.(*net.TCPConn); isTCP {
		return &countingConn{TCPConn: tcp, traffic: n.traffic}, nil
	}
	return c, err
}

type countingConn struct {
	*net.TCPConn
	traffic             *traffic
	hasWritten, hasRead atomic.Bool
}

func (c *countingConn) Write(b []byte) (int, error) {
	if !c.hasWritten.Swap(true) {
		c.traffic.attempts.Add(1)
	}
	return c.TCPConn.Write(b)
}

// handshakeRecord is the first byte of a handshake of TLS.
const handshakeRecord = 22

func (c *countingConn) Read(b []byte) (int, error) {
	n, err := c.TCPConn.Read(b)
	c.traffic.received.Add(int64(n))
	if n > 0 && !c.hasRead.Swap(true) && b[0] == handshakeRecord {
		c.traffic.connections.Add(1)
	}
	return n, err
}
