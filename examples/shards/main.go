// Shards is a sharded counter on package shards. Any copy takes a request over HTTP, and forwards it to the copy that
// owns the key's shard. A shard never has two writers.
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
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/webguard"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

const shardCount = 12

type options struct {
	store      raftstore.Config
	secretFile string
	httpPort   int
	hosts      []string
}

func main() {
	var opt options
	flag.StringVar(&opt.store.Name, "name", "", "the `name` of this copy")
	flag.StringVar(&opt.store.Dir, "dir", "", "the `directory` of its data")
	flag.StringVar(&opt.store.Listen, "listen", "127.0.0.1:7001", "its `address`")
	flag.IntVar(&opt.store.BootstrapExpect, "expect", 3, "how many `copies` found the cluster")
	flag.Func("join", "the `addresses` of other copies, with commas", splitInto(&opt.store.Join))
	flag.IntVar(&opt.httpPort, "http-port", 0, "the `port` for HTTP, on the host of -listen (default: any free one)")
	flag.Func("hosts", "more `names` by which plain HTTP may reach loopback, with commas", splitInto(&opt.hosts))
	flag.StringVar(&opt.secretFile, "secret-file", "", "the `file` with the secret that all copies share")
	flag.BoolVar(&opt.store.Insecure, "insecure", false, "listen beyond loopback without a secret, open to anybody")
	parseCommandLine()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal does not wait for the handover
	err := runCopy(ctx, opt, os.Stdout)
	stop()

	if err != nil {
		fmt.Fprintln(os.Stderr, "shards:", err)
		os.Exit(1)
	}
}

func splitInto(items *[]string) func(string) error {
	return func(list string) error {
		*items = strings.Split(list, ",")
		return nil
	}
}

// runCopy runs one copy of the service until ctx ends.
func runCopy(ctx context.Context, opt options, out io.Writer) error {
	store, err := openStore(opt.store, opt.secretFile)
	if err != nil {
		return fmt.Errorf("opening the store: %w", err)
	}

	err = serveCounters(ctx, store, opt, out)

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

// serveCounters owns shards and serves HTTP until ctx ends.
func serveCounters(ctx context.Context, store *raftstore.Store, opt options, out io.Writer) error {
	// On the store's host, HTTP is beyond loopback only with a secret or with -insecure, as the store is.
	port, err := listenHTTP(ctx, store.Addr().Addr(), opt.httpPort, opt.secretFile)
	if err != nil {
		return fmt.Errorf("listening for HTTP: %w", err)
	}
	defer port.Close()
	defer port.transport.CloseIdleConnections()

	group, err := shards.Open(ctx, store, shards.Config{
		Name: "counters", Shards: shardCount, Transport: port.transport, Logger: slog.Default(),
	})
	if err != nil && ctx.Err() != nil { // stopped while it waited for the other copies
		return nil
	}
	if err != nil {
		return fmt.Errorf("opening the group: %w", err)
	}
	defer group.Close()

	c := &counters{store: store, group: group}
	server := &http.Server{Handler: webguard.Handler(c.handler(), "-hosts", opt.hosts), ReadTimeout: time.Minute}

	// A copy that cannot serve gives up its shards.
	serving, stop := context.WithCancel(ctx)
	served := make(chan error, 1)
	go func() {
		defer stop()
		served <- server.Serve(port)
	}()

	report := log.New(out, "", 0)
	report.Print("serves ", port.url)
	member := shards.Member{Name: store.Stats().Name, Addr: port.url}
	err = group.Run(serving, member, func(ctx context.Context, held *shards.Held) error {
		report.Print("takes shard ", held.Shard())
		<-ctx.Done() // a shard's background work belongs here
		report.Print("leaves shard ", held.Shard())
		return nil
	})

	// HTTP stops after the handover, since the others forward to this copy until then.
	draining, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*requestTimeout)
	defer cancel()
	if server.Shutdown(draining) != nil {
		server.Close() // only stalled clients are left
	}

	if failure := <-served; !errors.Is(failure, http.ErrServerClosed) {
		return errors.Join(err, fmt.Errorf("serving HTTP: %w", failure))
	}
	return err
}
