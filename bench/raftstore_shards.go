package main

import (
	"context"
	"os"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/bench/contender"
)

const (
	shardsArea  = "raftstore-shards"
	shardCount  = 4096
	ownerlessIn = "4,096 shards on 5 members: longest time without an owner "
)

// shardRows measure how fast shards move. results/raftstore.md describes the method.
var shardRows = slices.Concat(mutexShardRows(), virtualShardRows, []row{{
	area: shardsArea, work: "CPU of a stop and a join, 40,960 shards on 5 members", unit: "ms",
	peer: "ours with 4,096 shards", target: ratioAtMost(15),
	ours:   replicaRounds(10*shardCount, "follower").side(handoverCPU),
	theirs: replicaRounds(shardCount, "follower").side(handoverCPU),
}})

func stopGap(h contender.Handovers) float64     { return h.StopMS }
func joinGap(h contender.Handovers) float64     { return h.JoinMS }
func handoverCPU(h contender.Handovers) float64 { return h.CPUMS }

// crashGap leaves out an election, which only the crash of a leader has.
func crashGap(h contender.Handovers) float64 { return h.CrashMS - h.ElectionMS }

// mutexShardRows run in real time, since etcd's sockets and files keep a synctest bubble's clock from advancing.
func mutexShardRows() []row {
	ours, theirs := clientRounds(buildShards, "clients"), clientRounds(prebuiltPeer("etcd"), "shards")
	againstMutexes := func(when string, goal target, figure func(contender.Handovers) float64) row {
		return row{
			area: shardsArea, work: ownerlessIn + when, unit: "ms", peer: "etcd 3.7.3 by gRPC, a Mutex for each shard",
			target: goal, ours: ours.side(figure), theirs: theirs.side(figure),
		}
	}

	return []row{
		againstMutexes("when one stops", ratioAtMost(0.5), stopGap),
		againstMutexes("when one joins", ratioAtMost(0.5), joinGap),
		againstMutexes("when one crashes", target{}, crashGap),
	}
}

var virtualShardRows = func() []row {
	ofFollower, ofLeader := replicaRounds(shardCount, "follower"), replicaRounds(shardCount, "leader")
	within := func(when string, limit float64, ours measureFunc) row {
		return row{
			area: shardsArea, work: "virtual time, " + ownerlessIn + when, unit: "ms", target: figureAtMost(limit),
			ours: ours,
		}
	}

	afterLease := toMillis(contender.ShardTTL) + 1000
	return []row{
		within("when one stops", 100, ofFollower.side(stopGap)),
		within("when one joins", 100, ofFollower.side(joinGap)),
		within("when a follower crashes", afterLease, ofFollower.side(crashGap)),
		within("when the leader crashes, less the election", afterLease, ofLeader.side(crashGap)),
	}
}()

func buildShards(ctx context.Context) (string, error) { return buildProgram(ctx, "./embedded/shards") }

// clientRounds run in real time, with members that are clients of three nodes.
func clientRounds(program func(context.Context) (string, error), work string) *sharedRounds[contender.Handovers] {
	return &sharedRounds[contender.Handovers]{measure: func(ctx context.Context) (contender.Handovers, error) {
		path, err := program(ctx)
		if err != nil {
			return contender.Handovers{}, err
		}

		dir, err := scratchDir()
		if err != nil {
			return contender.Handovers{}, err
		}
		defer os.RemoveAll(dir) //nolint:errcheck // best-effort cleanup

		f, err := runWork(ctx, path, work, strconv.Itoa(shardCount), dir)
		return f.Handovers, err
	}}
}

// replicaRounds run in virtual time, with members that are nodes. The one that crashes has the given role in Raft.
func replicaRounds(shards int, role string) *sharedRounds[contender.Handovers] {
	return &sharedRounds[contender.Handovers]{measure: func(ctx context.Context) (contender.Handovers, error) {
		path, err := buildShards(ctx)
		if err != nil {
			return contender.Handovers{}, err
		}

		f, err := runWork(ctx, path, "replicas", strconv.Itoa(shards), role)
		return f.Handovers, err
	}}
}
