// Node runs one idle node with default settings, until its standard input ends. It prints a line for each event.
//
//	node ROLE INDEX DIR SECRET-FILE [TOKEN]
//
// The ports are fixed, so each cluster needs its own network namespace.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/raftstore"
)

var voters = []string{addressOf("0"), addressOf("1"), addressOf("2")}

func addressOf(index string) string { return "127.0.0.1:7" + index + "00" }

type node struct{ name, addr, dir, secretFile string }

func main() {
	if len(os.Args) < 5 {
		log.Fatal("usage: node ROLE INDEX DIR SECRET-FILE [TOKEN]")
	}

	role, index := os.Args[1], os.Args[2]
	n := node{name: "n" + index, addr: addressOf(index), dir: filepath.Join(os.Args[3], "data"), secretFile: os.Args[4]}

	go func() {
		if err := n.runRole(context.Background(), role); err != nil {
			log.Fatal(err)
		}
	}()

	_, _ = io.Copy(io.Discard, os.Stdin)
}

func (n node) runRole(ctx context.Context, role string) error {
	switch role {
	case "raft":
		return n.startRaft()
	case "store":
		return n.runStore(ctx, 0)
	case "probing-store":
		return n.runStore(ctx, 5*time.Second)
	case "server":
		return n.startServer(ctx)
	case "worker":
		return n.startWorker(ctx, os.Args[len(os.Args)-1])
	}
	return fmt.Errorf("unknown role %q", role)
}

// startRaft has no TLS, no disk, and twice our heartbeat timeout, all of which is in its favour.
func (n node) startRaft() error {
	cfg := raft.DefaultConfig()
	cfg.LocalID, cfg.LogLevel = raft.ServerID(n.addr), "off"

	transport, err := raft.NewTCPTransport(n.addr, nil, 3, time.Second, io.Discard)
	if err != nil {
		return err
	}

	var all raft.Configuration
	for _, addr := range voters {
		all.Servers = append(all.Servers, raft.Server{ID: raft.ServerID(addr), Address: raft.ServerAddress(addr)})
	}

	logs, snapshots := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	if err := raft.BootstrapCluster(cfg, logs, logs, snapshots, transport, all); err != nil {
		return err
	}

	r, err := raft.NewRaft(cfg, &raft.MockFSM{}, logs, logs, snapshots, transport)
	if err != nil {
		return err
	}

	for r.CommitIndex() == 0 {
		time.Sleep(100 * time.Millisecond)
	}
	fmt.Println("ready")
	return nil
}

func (n node) runStore(ctx context.Context, probeInterval time.Duration) error {
	secure, err := raftstore.LoadSecret(n.name, n.secretFile, nil)
	if err != nil {
		return err
	}

	store, err := raftstore.Open(raftstore.Config{
		Name: n.name, Dir: n.dir, Listen: n.addr, Join: voters, BootstrapExpect: len(voters), TLS: secure,
		ProbeInterval: probeInterval,
	})
	if err != nil {
		return err
	}

	if err := store.WaitReady(ctx); err != nil {
		return err
	}
	fmt.Println("ready")

	return store.Lead(ctx, "job", nil, func(ctx context.Context, _ *raftstore.Held) error {
		fmt.Println("leading")
		<-ctx.Done()
		return nil
	})
}

func (n node) startServer(ctx context.Context) error {
	secure, err := raftstore.LoadSecret(n.name, n.secretFile, nil)
	if err != nil {
		return err
	}

	server, err := n.openClusterNode(ctx, cluster.Config{BootstrapExpect: len(voters), TLS: secure})
	if err != nil {
		return err
	}

	token, err := server.Credentials.CreateToken(ctx, cluster.TokenOptions{Role: cluster.WorkerRole})
	if err != nil {
		return err
	}
	fmt.Println("ready", token)
	return nil
}

func (n node) startWorker(ctx context.Context, token string) error {
	if _, err := n.openClusterNode(ctx, cluster.Config{Token: token}); err != nil {
		return err
	}
	fmt.Println("ready")
	return nil
}

func (n node) openClusterNode(ctx context.Context, cfg cluster.Config) (*cluster.Node, error) {
	cfg.Name, cfg.Dir, cfg.Listen, cfg.Join = n.name, n.dir, n.addr, voters
	cfg.Run = func(ctx context.Context, _ cluster.Running) error {
		<-ctx.Done()
		return nil
	}

	opened, err := cluster.Open(cfg)
	if err != nil {
		return nil, err
	}
	return opened, opened.WaitReady(ctx)
}
