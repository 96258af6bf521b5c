// Stores is the peers' side of the rows of raftstore-embedded and raftstore-disks: three nodes of dragonboat,
// hashicorp/raft or NATS in one process. They talk over loopback TCP, sync each write before they acknowledge it, and
// are called at their leader.
//
// If a cluster fails to start, the program exits, so its nodes are not closed.
package main

import (
	"bytes"
	"context"
	"net"
	"slices"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/plugin/tan"

	"github.com/clusterparts/clusterparts/bench/contender"
)

const (
	nodes           = 3
	electionTimeout = 500 * time.Millisecond // as raftstore's
)

func main() {
	starters := map[string]func(context.Context, string) (contender.Cluster, error){
		"pebble":      dragonboatStarter(config.GetDefaultLogDBConfig(), nil),
		"pebble-tiny": dragonboatStarter(config.GetTinyMemLogDBConfig(), nil),
		"tan":         dragonboatStarter(config.GetDefaultLogDBConfig(), tan.Factory),
		"hashicorp":   startHashicorp,
		"nats":        startNATS,
	}

	works := map[string]contender.Work{"nats-increments": contender.Increments(startNATSCounter)}
	for name, start := range starters {
		works[name] = contender.RunSeries(start)
		works[name+"-loads"] = contender.RunLoads(start)
	}
	contender.Main(works)
}

// freeAddresses returns a loopback address for each node. The peers must know all addresses before they listen.
func freeAddresses() ([]*net.TCPAddr, error) {
	var addrs []*net.TCPAddr
	for range nodes {
		l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		if err != nil {
			return nil, err
		}
		defer l.Close()

		addrs = append(addrs, l.Addr().(*net.TCPAddr))
	}

	return addrs, nil
}

// awaitLeader polls the nodes until one leads.
func awaitLeader[N any](ctx context.Context, all []N, leads func(N) bool) (leader N, _ error) {
	for ctx.Err() == nil {
		if i := slices.IndexFunc(all, leads); i >= 0 {
			return all[i], nil
		}
		time.Sleep(10 * time.Millisecond)
	}
	return leader, ctx.Err()
}

// keyValues is the state of the two Raft libraries. Unlike raftstore's it has no order, revisions or history, which
// favours the peers.
type keyValues map[string][]byte

func encodePut(key string, value []byte) []byte {
	command := make([]byte, 0, 1+len(key)+len(value))
	command = append(command, byte(len(key)))
	command = append(command, key...)
	return append(command, value...)
}

func (m keyValues) applyPut(command []byte) {
	keyEnd := 1 + int(command[0])
	m[string(command[1:keyEnd])] = bytes.Clone(command[keyEnd:])
}
