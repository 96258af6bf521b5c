package main

import (
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// clientFlags are those of all commands that ask a node.
type clientFlags struct {
	output
	timeout                     time.Duration
	servers, cluster, certs, as string
	secretFile                  string
	local                       bool
	onlyGiven                   bool // the command is about a node, and not about the cluster
}

func (c *clientFlags) register(f *flag.FlagSet, reads bool) {
	f.StringVar(&c.servers, "server", "127.0.0.1:8001", "`addresses` (-listen or -http) of any nodes, comma-separated")
	f.StringVar(&c.cluster, "cluster", "", "`name` of the cluster, if it has one")
	f.StringVar(&c.secretFile, "secret-file", "", "`file` with the secret of nodes that have -secret-file too")
	f.StringVar(&c.certs, "certs", "",
		"`folder` with ca.crt and this user's certificate, for nodes that have -certs too")
	f.StringVar(&c.as, "as", "admin", "this user's `name`: -certs has NAME.crt and NAME.key")
	f.DurationVar(&c.timeout, "timeout", requestTimeout, "how long to wait for an answer")
	c.addOutputFlag(f)
	if reads {
		f.BoolVar(&c.local, "local", false,
			"read the local copy of a node in -server, which may be stale; works without a leader")
	}
}

func (c *clientFlags) readOptions() []raftstore.ReadOption {
	if c.local {
		return []raftstore.ReadOption{raftstore.Local()}
	}
	return nil
}

// runRequest runs a command that must end within the timeout.
func (c *clientFlags) runRequest(ctx context.Context, run func(context.Context, *client.Client) error) error {
	return c.withClient(func(store *client.Client) error {
		ctx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		return run(ctx, store)
	})
}

// runStream runs a command that may take any time, once a node has answered within the timeout.
func (c *clientFlags) runStream(ctx context.Context, run func(*client.Client) error) error {
	return c.runRequest(ctx, func(ctx context.Context, store *client.Client) (err error) {
		if c.local {
			err = store.WaitRevision(ctx, 1)
		} else {
			err = store.WaitReady(ctx)
		}
		if err != nil {
			return err
		}
		return run(store)
	})
}

// runWhileProgressing runs a command that may take any time, as long as it writes something within each timeout.
func (c *clientFlags) runWhileProgressing(
	ctx context.Context, run func(context.Context, *client.Client, progressTimer) error,
) error {
	return c.withClient(func(store *client.Client) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		progress := progressTimer{Timer: time.AfterFunc(c.timeout, cancel), limit: c.timeout}
		defer progress.Stop()
		return run(ctx, store, progress)
	})
}

type progressTimer struct {
	*time.Timer
	limit time.Duration
	w     io.Writer
}

func (t progressTimer) writerTo(w io.Writer) io.Writer {
	t.w = w
	return t
}

// Write stops the timer meanwhile, since a pager may take its time.
func (t progressTimer) Write(p []byte) (int, error) {
	t.Stop()
	defer t.Reset(t.limit)
	return t.w.Write(p)
}

func (c *clientFlags) withClient(run func(*client.Client) error) (err error) {
	if c.timeout <= 0 {
		return &exitError{exitUsage, fmt.Sprintf("-timeout is %v; must be positive", c.timeout)}
	}

	cfg := client.Config{
		Cluster:     c.cluster,
		OnlyServers: c.local || c.onlyGiven,
		Timeout:     min(max(c.timeout/2, 50*time.Millisecond), 2*time.Second),
	}
	for server := range strings.SplitSeq(c.servers, ",") {
		cfg.Servers = append(cfg.Servers,
			strings.TrimSuffix(strings.TrimPrefix(strings.TrimPrefix(server, "http://"), "https://"), "/"))
	}

	cfg.TLS, err = loadCredentials(c.as, c.secretFile, c.certs, nil)
	if err != nil {
		return fmt.Errorf("loading the credentials of user %s: %w", c.as, err)
	}

	cfg.Network = httpLocator{given: cfg.Servers, tls: cfg.TLS}
	store, err := client.Open(cfg)
	if err != nil {
		return err
	}
	defer store.Close()

	return run(store)
}

// httpLocator lets -server have a node's HTTP address, which is the one with a default: it asks there for the store's.
type httpLocator struct {
	clusterparts.SystemNetwork
	given []string
	tls   *tls.Config
}

func (l httpLocator) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if slices.Contains(l.given, addr) {
		addr = l.locateStore(ctx, addr)
	}
	return l.SystemNetwork.DialContext(ctx, network, addr)
}

// locateStore returns addr itself if there is no answer in HTTP. A store closes such a connection at once.
func (l httpLocator) locateStore(ctx context.Context, addr string) string {
	scheme := "http://"
	if l.tls != nil {
		scheme = "https://"
	}

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+addr+"/address", nil)
	if err != nil {
		return addr
	}

	// A certificate from a secret has no address, so it is verified as the store's own client does it.
	tlsConfig := l.tls
	if certs.HasSecret(l.tls) {
		tlsConfig, err = certs.Dialling(l.tls, nil, "")
		if err != nil {
			return addr
		}
	}

	response, err := (&http.Transport{TLSClientConfig: tlsConfig, DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return addr
	}
	defer response.Body.Close()

	if located, err := io.ReadAll(io.LimitReader(response.Body, 300)); err == nil &&
		response.StatusCode == http.StatusOK {
		return strings.TrimSpace(string(located))
	}

	return addr
}
