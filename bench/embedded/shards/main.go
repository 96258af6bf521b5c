// Shards is our side of the rows of raftstore-shards. Its workloads are
//
//	clients SHARDS DIR               in real time; the members are clients of three nodes
//	replicas SHARDS follower|leader  in virtual time; each member is a node, and the one that crashes has this role
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func main() {
	every := func(string, string) (bool, error) { return true, nil }

	// A synctest bubble needs a test around it.
	testing.Main(every, []testing.InternalTest{{Name: "shards", F: func(t *testing.T) {
		inVirtualTime := func(_ context.Context, shards int, role string) (h contender.Handovers, err error) {
			synctest.Test(t, func(t *testing.T) { h, err = measureReplicas(t, shards, role == "leader") })
			return h, err
		}

		contender.Main(map[string]contender.Work{"clients": asWork(measureClients), "replicas": asWork(inVirtualTime)})
	}}}, nil, nil)
}

func asWork(measure func(ctx context.Context, shards int, arg string) (contender.Handovers, error)) contender.Work {
	return func(ctx context.Context, args []string) (f contender.Figures, err error) {
		if len(args) != 2 {
			return f, errors.New("want SHARDS and one more argument")
		}
		shards, err := strconv.Atoi(args[0])
		if err != nil {
			return f, err
		}

		f.Handovers, err = measure(ctx, shards, args[1])
		return f, err
	}
}

func measureClients(ctx context.Context, shards int, dir string) (_ contender.Handovers, err error) {
	var nodes []*raftstore.Store
	var join []string
	for i := range 3 {
		name := fmt.Sprint("n", i)
		node, openErr := raftstore.Open(raftstore.Config{
			Name: name, Dir: filepath.Join(dir, name), Cluster: "c", BootstrapExpect: 3, Join: join,
		})
		if openErr != nil {
			return contender.Handovers{}, openErr
		}
		defer func() { err = errors.Join(err, node.Close()) }()
		nodes, join = append(nodes, node), append(join, node.Addr().String())
	}

	for _, node := range nodes {
		if err := node.WaitReady(ctx); err != nil {
			return contender.Handovers{}, err
		}
	}
	lead := slices.IndexFunc(nodes, func(node *raftstore.Store) bool { return node.Stats().Leading })
	if lead < 0 {
		return contender.Handovers{}, errors.New("no node leads")
	}

	var stores []leasingStore
	var cuts []context.CancelFunc
	for member := range contender.ShardMembers {
		connected, cut := context.WithCancel(ctx)
		defer cut()

		server := nodes[(lead+member)%len(nodes)].AdvertisedHost()
		c, openErr := client.Open(client.Config{
			Servers: []string{server}, OnlyServers: true, Network: cuttableNetwork{connected: connected},
		})
		if openErr != nil {
			return contender.Handovers{}, openErr
		}
		defer func() { err = errors.Join(err, c.Close()) }()
		stores, cuts = append(stores, c), append(cuts, cut)
	}

	return measureService(ctx, shards, stores, func(member int) error {
		cuts[member]()
		return nil
	})
}

// cuttableNetwork has no connections once its context has ended. To close a client is no crash: its member may still
// revoke the lease.
type cuttableNetwork struct {
	clusterparts.SystemNetwork
	connected context.Context
}

func (n cuttableNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if n.connected.Err() != nil {
		return nil, net.ErrClosed
	}

	conn, err := n.SystemNetwork.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(n.connected, func() { _ = conn.Close() })
	return conn, nil
}

// measureReplicas has 1 ms for a round trip and for a sync.
func measureReplicas(t *testing.T, shards int, crashesLeader bool) (contender.Handovers, error) {
	c := raftstoretest.New(t, contender.ShardMembers)
	names := c.Names()
	for _, from := range names {
		c.SlowDisk(from, time.Millisecond)
		for _, to := range names {
			c.Delay(from, to, time.Millisecond/2)
		}
	}

	leader := c.Leader()
	lead := slices.IndexFunc(names, func(name string) bool { return c.Node(name) == leader })
	place := 0
	if crashesLeader {
		place = contender.CrashedMember
	}
	names[place], names[lead] = names[lead], names[place]

	var stores []leasingStore
	for _, name := range names {
		stores = append(stores, c.Node(name))
	}

	var election time.Duration
	crash := func(member int) error {
		if c.Leader() != leader {
			return errors.New("the leader has changed before the crash")
		}

		began := time.Now()
		c.Partition([]string{names[member]}) // as with a loss of power, no connection is reset
		c.Crash(names[member])
		if crashesLeader {
			c.Leader()
			election = time.Since(began)
		}
		return nil
	}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	h, err := measureService(ctx, shards, stores, crash)
	h.ElectionMS = election.Seconds() * 1000
	return h, err
}
