// Tickets is a highly available HTTP service on package raftstore alone. Every copy hands out consecutive numbers of
// named queues, and one copy, the leader, writes a periodic report. See README.md.
package main

import (
	"context"
	"errors"
	"flag"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/raftstore"
)

var (
	name        = flag.String("name", "", "this copy's name (required)")
	dir         = flag.String("dir", "", "this copy's data directory (required)")
	secretFile  = flag.String("secret-file", "", "file with the secret that all copies share (required)")
	httpAddr    = flag.String("http", "127.0.0.1:8080", "address for clients")
	listen      = flag.String("listen", "127.0.0.1:7000", "address for the other copies")
	join        = flag.String("join", "", "addresses of the copies, with commas, or one DNS name and port for all")
	founders    = flag.String("founders", "", "names of the copies that form the cluster, with commas")
	recoverFrom = flag.String("recover-from", "", "after the majority is lost for good: the value that the log names")
	every       = flag.Duration("every", time.Second, "time between two reports")
	drain       = flag.Duration("drain", 0, "how long to go on serving after SIGTERM")
)

func main() {
	parseCommandLine()
	log := slog.Default()
	if err := run(log); err != nil {
		log.Error("cannot go on", "error", err)
		os.Exit(1)
	}
}

func run(log *slog.Logger) error {
	if *name == "" || *dir == "" || *secretFile == "" {
		return errors.New("-name, -dir and -secret-file are required")
	}
	if *every <= 0 {
		return errors.New("-every must be positive")
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the process at once

	store, err := openStore(log)
	if err != nil {
		return err
	}

	// Lead also returns if the store fails, which ends the program.
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return serveHTTP(ctx, newHandler(store)) })
	tasks.Go(func() error { return reportWhileLeading(ctx, store, *name, log) })
	err = tasks.Wait()

	return errors.Join(err, stopStore(store, log))
}

func openStore(log *slog.Logger) (*raftstore.Store, error) {
	tlsConfig, err := raftstore.LoadSecret(*name, *secretFile, log)
	if err != nil {
		return nil, err
	}

	return raftstore.Open(raftstore.Config{
		Name:        *name,
		Dir:         *dir,
		Listen:      *listen,
		Join:        splitList(*join),
		Founders:    splitList(*founders),
		RecoverFrom: *recoverFrom,
		TLS:         tlsConfig,
		DeadAfter:   time.Minute, // for copies that go without a handover
		Logger:      log,
	})
}

// stopStore hands over this copy's vote and Raft's leadership. If the vote is needed because others are down, the
// timeout leaves DeadAfter the time to remove them.
func stopStore(store *raftstore.Store, log *slog.Logger) error {
	ctx, cancel := context.WithTimeout(context.Background(), 90*time.Second)
	defer cancel()

	err := store.GracefulStop(ctx)
	if err != nil && !errors.Is(err, raftstore.ErrStorage) {
		log.Warn("stopped as a voter", "error", err)
		return nil
	}
	return err
}

func splitList(list string) []string {
	if list == "" {
		return nil
	}
	return strings.Split(list, ",")
}
