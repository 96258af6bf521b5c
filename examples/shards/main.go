// Shards is a service that shares its work among its copies, without pods. The copies know each other, elect a leader,
// and each work on an even part of twelve shards. A shard never has two writers.
//
//	go run ./examples/shards -name a -dir /tmp/a -listen 127.0.0.1:7001 -join 127.0.0.1:7002,127.0.0.1:7003
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func main() {
	var cfg raftstore.Config
	var secretFile string
	flag.StringVar(&cfg.Name, "name", "", "the `name` of this copy")
	flag.StringVar(&cfg.Dir, "dir", "", "the `directory` of its data")
	flag.StringVar(&cfg.Listen, "listen", "127.0.0.1:7001", "its `address`")
	flag.IntVar(&cfg.BootstrapExpect, "expect", 3, "how many `copies` found the cluster")
	flag.Func("join", "the `addresses` of other copies, with commas", func(list string) error {
		cfg.Join = strings.Split(list, ",")
		return nil
	})
	flag.StringVar(&secretFile, "secret-file", "", "the `file` with the secret that all copies share")
	flag.BoolVar(&cfg.Insecure, "insecure", false, "listen beyond loopback without a secret, open to anybody")
	parseCommandLine()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal does not wait for the handover
	err := runCopy(ctx, cfg, secretFile, os.Stdout)
	stop()

	if err != nil {
		fmt.Fprintln(os.Stderr, "shards:", err)
		os.Exit(1)
	}
}

// runCopy runs one copy of the service until ctx ends.
func runCopy(ctx context.Context, cfg raftstore.Config, secretFile string, out io.Writer) error {
	store, err := openStore(cfg, secretFile)
	if err != nil {
		return fmt.Errorf("opening the store: %w", err)
	}

	s := &service{store: store, name: cfg.Name, addr: cfg.Listen, log: log.New(out, "", 0)}
	s.work = s.countInShard
	err = s.run(ctx)

	leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()

	return errors.Join(err, store.GracefulStop(leaving))
}

func openStore(cfg raftstore.Config, secretFile string) (store *raftstore.Store, err error) {
	if secretFile != "" {
		cfg.TLS, err = raftstore.LoadSecret(cfg.Name, secretFile, nil)
		if err != nil {
			return nil, err
		}
	}

	store, err = raftstore.Open(cfg)
	var field *clusterparts.FieldError
	if errors.As(err, &field) && field.Path == "TLS" {
		return nil, fmt.Errorf("%w (the flags are -secret-file and -insecure)", err)
	}
	return store, err
}

// countInShard stands for real work. It keeps the shard's count in memory, which is right only for a single writer.
func (s *service) countInShard(ctx context.Context, shard int, held *raftstore.Held) error {
	counts := table.New[int](s.store, "/counts/")
	key := strconv.Itoa(shard)
	row, err := counts.Get(ctx, key)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return fmt.Errorf("reading the count: %w", err)
	}

	s.log.Printf("takes shard %d at count %d", shard, row.Value)
	defer s.log.Printf("leaves shard %d", shard)

	for count := row.Value + 1; sleep(ctx, time.Second); count++ {
		// The fence refuses the write of a copy that has lost the shard, and has not noticed yet.
		if _, err := counts.Put(ctx, key, count, raftstore.If(held.Fence())); err != nil {
			return fmt.Errorf("writing the count: %w", err)
		}
	}

	return nil
}
