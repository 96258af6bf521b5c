package main

import (
	"context"
	"encoding/gob"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/statemachine"

	"github.com/clusterparts/clusterparts/bench/contender"
)

const (
	shardID = 1 // one shard, since a store has one order of writes
	tick    = 5 * time.Millisecond
)

type dragonboatCluster struct {
	hosts   []*dragonboat.NodeHost
	leader  *dragonboat.NodeHost
	session *client.Session // the fastest kind, which does not detect repeated proposals
}

// dragonboatStarter returns a function that starts a cluster. If factory is nil, the log is in Pebble.
func dragonboatStarter(
	logDB config.LogDBConfig, factory config.LogDBFactory,
) func(context.Context, string) (contender.Cluster, error) {
	// The default of 16 workers and databases is for many shards.
	expert := config.ExpertConfig{LogDB: logDB, LogDBFactory: factory, Engine: config.GetDefaultEngineConfig()}
	expert.LogDB.Shards = 1
	expert.Engine.ExecShards, expert.Engine.CommitShards, expert.Engine.ApplyShards = 1, 1, 1

	return func(ctx context.Context, dir string) (contender.Cluster, error) {
		return startDragonboat(ctx, dir, expert)
	}
}

func startDragonboat(ctx context.Context, dir string, expert config.ExpertConfig) (contender.Cluster, error) {
	addrs, err := freeAddresses()
	if err != nil {
		return nil, err
	}
	members := map[uint64]string{}
	for i, addr := range addrs {
		members[uint64(i+1)] = addr.String()
	}

	c := &dragonboatCluster{}
	for id, addr := range members {
		host, err := dragonboat.NewNodeHost(config.NodeHostConfig{
			NodeHostDir:    filepath.Join(dir, fmt.Sprint(id)),
			RaftAddress:    addr,
			RTTMillisecond: uint64(tick.Milliseconds()),
			Expert:         expert,
		})
		if err != nil {
			return nil, err
		}
		c.hosts = append(c.hosts, host)

		err = host.StartReplica(members, false, newDragonboatState, config.Config{
			ShardID: shardID, ReplicaID: id, CheckQuorum: true,
			ElectionRTT: uint64(electionTimeout / tick), HeartbeatRTT: uint64(electionTimeout / tick / 10),
			SnapshotEntries: 230_000, CompactionOverhead: 50_000, // about 64 MiB and a quarter of it, as in raftstore
		})
		if err != nil {
			return nil, err
		}
	}

	c.leader, err = awaitLeader(ctx, c.hosts, func(host *dragonboat.NodeHost) bool {
		id, _, isKnown, _ := host.GetLeaderID(shardID)
		return isKnown && members[id] == host.RaftAddress()
	})
	if err != nil {
		return nil, err
	}

	c.session = c.leader.GetNoOPSession(shardID)
	return c, nil
}

func (c *dragonboatCluster) Put(ctx context.Context, key string, value []byte) error {
	_, err := c.leader.SyncPropose(ctx, c.session, encodePut(key, value))
	return err
}

func (c *dragonboatCluster) Get(ctx context.Context, key string) ([]byte, error) {
	found, err := c.leader.SyncRead(ctx, shardID, key)
	value, _ := found.([]byte)
	return value, err
}

func (c *dragonboatCluster) Close() error {
	for _, host := range c.hosts {
		host.Close()
	}
	return nil
}

// dragonboatState needs no lock, because dragonboat holds one.
type dragonboatState struct{ values keyValues }

func newDragonboatState(_, _ uint64) statemachine.IStateMachine { return &dragonboatState{keyValues{}} }

func (s *dragonboatState) Update(e statemachine.Entry) (statemachine.Result, error) {
	s.values.applyPut(e.Cmd)
	return statemachine.Result{}, nil
}

func (s *dragonboatState) Lookup(key any) (any, error) { return s.values[key.(string)], nil }

func (s *dragonboatState) SaveSnapshot(w io.Writer, _ statemachine.ISnapshotFileCollection, _ <-chan struct{}) error {
	return gob.NewEncoder(w).Encode(s.values)
}

func (s *dragonboatState) RecoverFromSnapshot(r io.Reader, _ []statemachine.SnapshotFile, _ <-chan struct{}) error {
	clear(s.values)
	return gob.NewDecoder(r).Decode(&s.values)
}

func (s *dragonboatState) Close() error { return nil }
