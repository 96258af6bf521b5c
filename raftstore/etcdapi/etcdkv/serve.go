package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

func addNodeFlags(f *flag.FlagSet, node *raftstore.Config) {
	f.StringVar(&node.Name, "name", "n1", "the node's `name`, unique in its cluster; with TLS its certificate must have it")
	f.StringVar(&node.Dir, "dir", "", "the node's own `folder`; required")
	f.StringVar(&node.Cluster, "cluster", "", "`name` of the cluster; others are refused")
}

func serveCommand(f *flag.FlagSet) func(context.Context, io.Writer, io.Writer) error {
	var node raftstore.Config
	var api etcdapi.Config
	var clientURLs []string
	addNodeFlags(f, &node)
	f.StringVar(&node.Listen, "listen", "127.0.0.1:2380", "TCP `address` for the other nodes")
	f.StringVar(&node.Advertise, "advertise", "", "`address` at which the other nodes reach this one (default: -listen)")
	listFlag(f, &node.Join, "join", "`addresses` (-listen) of other nodes, comma-separated")
	f.IntVar(&node.BootstrapExpect, "expect", -1, "form a cluster when this many `nodes` have found each other; 0: only join one; -1: 0 with -join, else 1")
	f.BoolVar(&node.Learner, "learner", false, "never vote")
	f.Int64Var(&node.Quota, "quota", 0, "size in `bytes` above which puts are refused; 0: no limit")
	f.Int64Var(&node.HistoryBytes, "history", 1<<30, "`bytes` of history, beyond which the oldest is compacted without being asked")
	f.StringVar(&api.Listen, "etcd", "127.0.0.1:2379", "TCP `address` for etcd's API")
	listFlag(f, &clientURLs, "client-urls", "`name=URL` of each node's -etcd, comma-separated, for the member list (default: each node's host, and this port)")
	f.IntVar(&api.MaxTxnOps, "max-txn-ops", 128, "most `operations` in a transaction")
	f.DurationVar(&api.ProgressInterval, "progress-interval", 10*time.Minute, "`time` between the notifications of an idle watch")
	files := addTLSFlags(f, "")
	permit := f.String("permit", "", "`file` with the permissions of nodes and users, as for examples/kv; needs TLS")
	verbose := f.Bool("v", false, "log more than warnings")

	return func(ctx context.Context, stdout, stderr io.Writer) (err error) {
		level := slog.LevelWarn
		if *verbose {
			level = slog.LevelInfo
		}
		node.Logger = slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: level}))
		if node.BootstrapExpect == -1 {
			if node.BootstrapExpect = 0; len(node.Join) == 0 && !node.Learner {
				node.BootstrapExpect = 1
			}
		}
		if node.TLS, err = files.loadMutual(node.Logger); err == nil && *permit != "" {
			node.Permissions, err = loadPermissions(*permit)
		}
		if err != nil {
			return err
		}
		api.TLS, api.Permissions, api.Logger, api.ClientURLs = node.TLS, node.Permissions, node.Logger, map[string]string{}
		for _, entry := range clientURLs {
			name, url, _ := strings.Cut(entry, "=")
			api.ClientURLs[name] = url
		}
		return serveNode(ctx, node, api, stdout)
	}
}

func serveNode(ctx context.Context, node raftstore.Config, api etcdapi.Config, stdout io.Writer) (err error) {
	// Opening the store ties the folder to the node's name, so the likeliest mistake is looked for first.
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", api.Listen)
	if err == nil {
		err = listener.Close()
	}
	if err != nil {
		return fmt.Errorf("-etcd: %w", err)
	}
	if api.Store, err = raftstore.Open(node); err != nil {
		return err
	}
	server, err := etcdapi.Open(api)
	if err != nil {
		return errors.Join(err, api.Store.Close())
	}
	fmt.Fprintf(stdout, "node %s: nodes at %s, etcd's API at %s\n", node.Name, api.Store.AdvertisedHost(), server.Addr())
	explainWaiting(ctx, api.Store, node.Logger)
	select {
	case <-ctx.Done():
	case <-server.Done():
		err = server.Err()
	}
	bye, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	return errors.Join(err, server.Shutdown(bye), api.Store.Shutdown(bye))
}

// explainWaiting returns once the store is ready or has stopped, or ctx has ended.
func explainWaiting(ctx context.Context, store *raftstore.Store, log *slog.Logger) {
	for wait := 5 * time.Second; ; wait = time.Minute {
		limited, cancel := context.WithTimeout(ctx, wait)
		err := store.WaitReady(limited)
		if cancel(); ctx.Err() != nil || !errors.Is(err, raftstore.ErrNoLeader) {
			return
		}
		log.Warn("not ready yet", "error", err)
	}
}

func loadPermissions(file string) (raftstore.Permissions, error) {
	text, err := os.ReadFile(file)
	permissions := raftstore.Permissions{}
	if err == nil {
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.DisallowUnknownFields()
		err = decoder.Decode(&permissions)
	}
	if err == nil && permissions == nil {
		err = errors.New("is null, which would permit everything")
	}
	if err != nil {
		return nil, badFlag("-permit", fmt.Sprintf(`%v; it must be like [{"Name": "n1", "Write": [""]}]`, err))
	}
	return permissions, nil
}
