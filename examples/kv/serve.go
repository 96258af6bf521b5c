package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/pasted"
	"github.com/clusterparts/clusterparts/internal/webguard"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// serveCommand runs a node.
func serveCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	opt, err := parseServeFlags(args, stderr)
	if err != nil {
		return err
	}

	// A node stops when its disk fails. Reopen it until the disk recovers, unless it never opened at all.
	for ran := false; ; {
		opened, err := serveStore(ctx, opt, stdout)
		if !opened && errors.As(err, new(*wal.CorruptError)) { // waiting does not fix that
			return fmt.Errorf("%w; rejoin with an empty folder, or if there is no other copy see kv recover -h", err)
		}

		ran = ran || opened
		if !ran || ctx.Err() != nil || !errors.Is(err, raftstore.ErrStorage) {
			return err
		}

		fmt.Fprintf(stderr, "node %s tries again in 5 s: %v\n", opt.store.Name, err)
		select {
		case <-time.After(5 * time.Second):
		case <-ctx.Done():
			return nil
		}
	}
}

// serveOptions is the command line of serve.
type serveOptions struct {
	store    raftstore.Config
	httpAddr string
	hosts    []string
	output   output
}

// parseServeFlags also reads the files that the flags name.
func parseServeFlags(args []string, stderr io.Writer) (opt serveOptions, err error) {
	cfg := &opt.store
	f := newCommandFlags("serve", "",
		"Runs a node of the store until it is interrupted. It serves clients at -listen, and HTTP at -http.", stderr)
	f.StringVar(&cfg.Name, "name", "n1", "the node's `name`, unique in its cluster")
	f.StringVar(&cfg.Dir, "dir", "", "the node's own `folder`; required")
	f.StringVar(&cfg.Listen, "listen", "127.0.0.1:0", "TCP `address` for the other nodes and for clients; port 0: any")
	f.StringVar(&cfg.Advertise, "advertise", "",
		"`address` advertised to other nodes; port 0: the bound one (default: -listen's)")
	f.StringVar(&cfg.Cluster, "cluster", "", "`name` of the cluster; others are refused")
	f.IntVar(&cfg.BootstrapExpect, "expect", 0,
		"form a cluster when this many `nodes` have found each other; 0: only join one\n(default: 0 where -join names other nodes, and with -learner; else 1)")
	join := f.String("join", "", "`addresses` (-listen) of other nodes, comma-separated")
	f.Int64Var(&cfg.Quota, "quota", 0, "size in `bytes`, including history, above which puts are refused; 0: no limit")
	f.BoolVar(&cfg.Learner, "learner", false, "never vote")

	f.StringVar(&opt.httpAddr, "http", "127.0.0.1:8001", "`address` to serve HTTP on")
	hosts := f.String("hosts", "",
		"`names` by which plain HTTP may reach a loopback address besides localhost, comma-separated")
	f.BoolVar(&cfg.Insecure, "insecure", false,
		"listen beyond loopback without -secret-file or -certs, where anybody can then read and write")
	secretFile := f.String("secret-file", "",
		"`file` with a secret that all nodes and users share, in place of -certs; a replaced file is reloaded")
	certs := f.String("certs", "",
		"`folder` with ca.crt, NAME.crt and NAME.key, for nodes and users alike; replaced files are reloaded")
	permit := f.String("permit", "",
		"`file` with the permissions of nodes and users: [{\"Name\": ..., \"Read\": [prefixes], \"Write\": [prefixes]}];\nnodes that vote, and users for compact and such, need Write [\"\"]; needs -certs")
	opt.output.addOutputFlag(f)
	verbose := f.Bool("v", false, "log to standard error")

	if err := parseCommandArgs(f, args, 0, 0); err != nil {
		return opt, err
	}

	if *join != "" {
		cfg.Join = strings.Split(*join, ",")
	}
	if *hosts != "" {
		opt.hosts = strings.Split(*hosts, ",")
	}
	if !isFlagGiven(f, "expect") {
		cfg.BootstrapExpect = defaultBootstrapExpect(*cfg)
	}
	if *verbose {
		cfg.Logger = slog.New(slog.NewTextHandler(stderr, nil))
	}

	cfg.TLS, err = loadCredentials(cfg.Name, *secretFile, *certs, cfg.Logger)
	if err != nil {
		return opt, fmt.Errorf("loading the credentials of node %s: %w", cfg.Name, err)
	}

	if *permit != "" {
		cfg.Permissions, err = loadPermissions(*permit)
		if err != nil {
			return opt, fmt.Errorf("loading the permissions: %w", err)
		}
	}

	return opt, errors.Join(checkExposure(*cfg, "-listen", cfg.Listen), checkExposure(*cfg, "-http", opt.httpAddr))
}

// checkExposure rejects an address at which other machines would reach the store without credentials.
func checkExposure(cfg raftstore.Config, flagName, addr string) error {
	_, _, malformed := net.SplitHostPort(addr) // binding it reports that
	if cfg.TLS != nil || cfg.Insecure || malformed != nil || !loopback.IsExposed(nil, addr) {
		return nil
	}

	return &exitError{exitUsage, fmt.Sprintf("%s: %s is beyond loopback, where anybody could read and write "+
		"everything; give -secret-file or -certs, or -insecure on a trusted network. "+
		"An existing plain cluster upgrades with -insecure first", flagName, addr)}
}

// defaultBootstrapExpect makes a node wait if it is to join other nodes: a second cluster would be worse than a node
// that does not start.
func defaultBootstrapExpect(cfg raftstore.Config) int {
	isOtherNode := func(addr string) bool { return addr != cfg.Listen && addr != cfg.Advertise }
	if cfg.Learner || slices.ContainsFunc(cfg.Join, isOtherNode) {
		return 0
	}
	return 1
}

// serveStore runs a node until ctx ends or something fails.
func serveStore(ctx context.Context, opt serveOptions, stdout io.Writer) (opened bool, err error) {
	cfg := opt.store
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", opt.httpAddr)
	if err != nil {
		return false, fmt.Errorf("serving HTTP: %w", err)
	}

	// An empty address stands for all, and localhost may resolve to anything.
	if err := checkExposure(cfg, "-http", l.Addr().String()); err != nil {
		return false, errors.Join(err, l.Close())
	}

	scheme := "http"
	if cfg.TLS != nil {
		l, scheme = tls.NewListener(l, cfg.TLS), "https"
	}

	store, err := raftstore.Open(cfg)
	if err != nil {
		return false, errors.Join(err, l.Close())
	}

	calls, end := context.WithCancel(context.WithoutCancel(ctx)) // ends watches, which Shutdown would wait for
	defer end()

	srv := &http.Server{
		Handler:           webguard.Handler(newHTTPHandler(store, cfg.Permissions), "-hosts", opt.hosts),
		BaseContext:       func(net.Listener) context.Context { return calls },
		ReadHeaderTimeout: 10 * time.Second,
		ErrorLog:          slog.NewLogLogger(loggerOrDiscard(cfg.Logger).Handler(), slog.LevelDebug),
	}

	var wg sync.WaitGroup
	served := make(chan error, 1)
	wg.Go(func() { served <- srv.Serve(l) })
	nodes, commands := store.AdvertisedHost(), fmt.Sprint(scheme, "://", l.Addr())

	// A node serves without its output too.
	_ = opt.output.printResult(stdout, fields{"name": cfg.Name, "nodes": nodes, "commands": commands},
		"node %s: nodes at %s, commands at %s\n", cfg.Name, nodes, commands)

	select {
	case <-ctx.Done():
		err = nil
	case <-store.Done():
		err = store.Err()
	case err = <-served:
	}

	bye, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()

	end()
	err = errors.Join(err, srv.Shutdown(bye))
	wg.Wait()

	handover, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()

	return true, errors.Join(err, store.GracefulStop(handover))
}

// loadPermissions reads a permissions file and rejects unknown fields.
func loadPermissions(file string) (p raftstore.Permissions, err error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	dec := json.NewDecoder(bytes.NewReader(b))
	dec.DisallowUnknownFields()

	p = raftstore.Permissions{}
	if err := dec.Decode(&p); err != nil {
		return nil, fmt.Errorf("%s: %w", file, pasted.ExplainJSON(b, err))
	}

	return p, nil
}

func loggerOrDiscard(l *slog.Logger) *slog.Logger {
	if l == nil {
		return slog.New(slog.DiscardHandler)
	}
	return l
}
