package main

import (
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/clusterparts/clusterparts/bench/contender"
)

type hashicorpCluster struct {
	nodes  []*hashicorpNode
	leader *hashicorpNode
}

// hashicorpNode is a node and its state machine.
type hashicorpNode struct {
	raft *raft.Raft
	db   *raftboltdb.BoltStore

	mu     sync.RWMutex
	values keyValues
}

func startHashicorp(ctx context.Context, dir string) (contender.Cluster, error) {
	addrs, err := freeAddresses()
	if err != nil {
		return nil, err
	}
	var servers []raft.Server
	for i, a := range addrs {
		server := raft.Server{ID: raft.ServerID(fmt.Sprint(i)), Address: raft.ServerAddress(a.String())}
		servers = append(servers, server)
	}

	c := &hashicorpCluster{}
	for _, self := range servers {
		n, err := startHashicorpNode(filepath.Join(dir, string(self.ID)), self)
		if err != nil {
			return nil, err
		}
		c.nodes = append(c.nodes, n)
	}

	if err := c.nodes[0].raft.BootstrapCluster(raft.Configuration{Servers: servers}).Error(); err != nil {
		return nil, err
	}

	c.leader, err = awaitLeader(ctx, c.nodes, func(n *hashicorpNode) bool { return n.raft.State() == raft.Leader })
	return c, err
}

// startHashicorpNode turns on what makes the library faster: the largest batches, a cache of the log, and no syncs of
// bolt's free list. Commits are still synced.
func startHashicorpNode(dir string, self raft.Server) (*hashicorpNode, error) {
	cfg := raft.DefaultConfig()
	cfg.LocalID, cfg.LogLevel, cfg.NoLegacyTelemetry = self.ID, "off", true
	cfg.BatchApplyCh, cfg.MaxAppendEntries = true, 1024
	cfg.HeartbeatTimeout, cfg.ElectionTimeout = electionTimeout, electionTimeout

	snapshots, err := raft.NewFileSnapshotStore(dir, 2, io.Discard) // creates dir
	if err != nil {
		return nil, err
	}
	db, err := raftboltdb.New(raftboltdb.Options{
		Path:        filepath.Join(dir, "raft.db"),
		BoltOptions: &bbolt.Options{NoFreelistSync: true, FreelistType: bbolt.FreelistMapType},
	})
	if err != nil {
		return nil, err
	}
	logs, err := raft.NewLogCache(4096, db)
	if err != nil {
		return nil, err
	}

	transport, err := raft.NewTCPTransport(string(self.Address), nil, 8, 10*time.Second, io.Discard)
	if err != nil {
		return nil, err
	}

	n := &hashicorpNode{db: db, values: keyValues{}}
	n.raft, err = raft.NewRaft(cfg, n, logs, db, snapshots, transport)
	return n, err
}

func (c *hashicorpCluster) Put(_ context.Context, key string, value []byte) error {
	return c.leader.raft.Apply(encodePut(key, value), 0).Error()
}

// Get is the nearest that the library has to a linearizable read. VerifyLeader can confirm a deposed leader.
func (c *hashicorpCluster) Get(_ context.Context, key string) ([]byte, error) {
	if err := c.leader.raft.VerifyLeader().Error(); err != nil {
		return nil, err
	}

	c.leader.mu.RLock()
	defer c.leader.mu.RUnlock()
	return c.leader.values[key], nil
}

func (c *hashicorpCluster) Close() (err error) {
	for _, n := range c.nodes {
		err = errors.Join(err, n.raft.Shutdown().Error(), n.db.Close())
	}
	return err
}

func (n *hashicorpNode) Apply(entry *raft.Log) any { return n.ApplyBatch([]*raft.Log{entry})[0] }

func (n *hashicorpNode) ApplyBatch(entries []*raft.Log) []any {
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, e := range entries {
		if e.Type == raft.LogCommand {
			n.values.applyPut(e.Data)
		}
	}
	return make([]any, len(entries))
}

func (n *hashicorpNode) Snapshot() (raft.FSMSnapshot, error) {
	return hashicorpSnapshot(maps.Clone(n.values)), nil
}

func (n *hashicorpNode) Restore(r io.ReadCloser) error {
	n.mu.Lock()
	defer n.mu.Unlock()

	clear(n.values)
	return gob.NewDecoder(r).Decode(&n.values)
}

type hashicorpSnapshot keyValues

func (s hashicorpSnapshot) Persist(sink raft.SnapshotSink) error {
	return gob.NewEncoder(sink).Encode(s)
}

func (hashicorpSnapshot) Release() {}
