// Package remote uses a cluster from a program that is not one of its nodes. A [Client] has a node's tables, with their
// validation, Wait and Apply; the logs and the usage of pods; Exec, Session and DialPod; and the operator's methods for
// nodes. A Client can write Secrets, but cannot read them. The package needs no setup on the nodes, and does not link
// package cluster.
//
//	c, err := remote.OpenWithToken(ctx, client.Config{Servers: []string{"10.0.0.1:7001"}}, token)
//	defer c.Close()
//	_, err = c.Sets.Put(ctx, "default/build", job)
//	log, err := c.Logs(ctx, podKey, state.LogOptions{Follow: true})
//
// All calls go through the server to which the store's client is connected, with that client's TLS and under the
// server's raftstore.Permissions. So the program needs to reach only one server. Package [client] says how that server
// is chosen.
package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/podexec"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/relay"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// Client is a connection to a cluster. All methods are safe for concurrent use.
type Client struct {
	state.Tables
	// Store is the client of the cluster's store, for the program's own keys. [Client.Close] closes Store.
	Store *client.Client

	cfg    client.Config
	conns  *peer.ClientConns
	ctx    context.Context // ends at Close
	cancel context.CancelFunc
}

// Open returns at once, and connects in the background; calls wait for the connection. Open returns the errors of
// [client.Open]. For a cluster with its own CA, use [OpenWithToken].
func Open(cfg client.Config) (*Client, error) { return open(withDefaults(cfg), nil) }

// OpenWithToken is Open for a cluster with its own CA. The token has the role state.ClientRole, and takes the place of
// cfg.TLS. OpenWithToken waits until a server has accepted the token; ctx limits only that wait. When the token expires
// or is revoked, the client loses its connections, and its calls wait and then fail with that reason.
//
// Errors: the errors of [Open]; a *clusterparts.FieldError for the token; state.ErrTokenExpired, ErrRevoked,
// ErrUnknownCredential and ErrOtherCluster; ctx's error, with the reason why each server has failed.
func OpenWithToken(ctx context.Context, cfg client.Config, token string) (*Client, error) {
	cfg = withDefaults(cfg)
	errs := validation.FieldErrors{Object: "remote.OpenWithToken"}
	parsed, err := trust.ParseToken(token)
	if err != nil {
		errs.Add("token", err.Error())
	} else if parsed.Role != trust.Client {
		errs.Addf("token", "is for a %.40s; must be for a client", parsed.Role)
	}

	if cfg.TLS != nil {
		errs.Add("TLS", "excludes a token")
	}
	if len(cfg.Servers) == 0 {
		errs.Add("Servers", "is required")
	}

	if err := errs.Err(); err != nil {
		return nil, err
	}

	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		return peer.Dial(ctx, cfg.Network, peer.Credentials, addr)
	}

	certificate, err := credentials.OpenClient(ctx, parsed, dial, cfg.Servers, cfg.Timeout)
	if err != nil {
		return nil, fmt.Errorf("remote: presenting the token: %w", err)
	}

	return open(cfg, certificate)
}

func withDefaults(cfg client.Config) client.Config {
	cfg.Timeout = cmp.Or(cfg.Timeout, 2*time.Second)
	if cfg.Network == nil {
		cfg.Network = clusterparts.SystemNetwork{}
	}
	return cfg
}

// open takes nil for a client without a token.
func open(cfg client.Config, certificate *credentials.Client) (*Client, error) {
	ctx, cancel := context.WithCancel(context.Background())
	if certificate != nil {
		cfg.TLS = certificate.TLS(ctx)
	}

	store, err := client.Open(cfg)
	if err != nil {
		cancel()
		return nil, err
	}

	return &Client{
		Tables: state.NewTables(state.Config{Store: store, Logger: cfg.Logger}),
		Store:  store,
		cfg:    cfg,
		conns:  new(peer.ClientConns),
		ctx:    ctx,
		cancel: cancel,
	}, nil
}

// Close ends all calls and logs with clusterparts.ErrClosed. The error is always nil.
func (c *Client) Close() error {
	c.cancel()
	c.conns.Close()
	return c.Store.Close()
}

// Logs reads the log of the pod with the given key, as cluster.Node.Logs does. The client needs permission to read the
// pod's row.
//
// The reader returns io.EOF only after the last byte. With Follow, the reader returns state.ErrPodMoved instead if the
// pod goes on elsewhere. The reader's error matches io.ErrUnexpectedEOF if the stream breaks, as when the server is
// lost or is silent for 10 s; another call then goes through another server. The end of ctx ends the stream too, with
// ctx's cause. The caller must close the reader, and may do so during a Read.
//
// Errors: *clusterparts.FieldError for an invalid key or Tail; raftstore.ErrNotFound if there is no such pod;
// raftstore.ErrDenied; raftstore.ErrVersion if the server is too old; the errors of the store, and of connecting. A
// node with cluster.Parts.OwnStore serves no logs to clients.
func (c *Client) Logs(ctx context.Context, podKey string, opts state.LogOptions) (io.ReadCloser, error) {
	query := podlog.Query{
		Pod:       podKey,
		Tail:      opts.Tail,
		Follow:    opts.Follow,
		Container: opts.Container,
		Previous:  opts.Previous,
		Since:     opts.Since,
		Stream:    string(opts.Stream),
	}
	if err := query.Validate(); err != nil {
		return nil, err
	}

	ctx, release := c.untilClosed(ctx)
	conn, err := c.askAboutPod(ctx, podKey, relay.Logs, func(cluster string) any {
		return relay.LogQuery{
			Cluster:    cluster,
			Pod:        podKey,
			Tail:       min(opts.Tail, math.MaxInt32), // for a 32-bit server
			Follow:     opts.Follow,
			Container:  opts.Container,
			Previous:   opts.Previous,
			Timestamps: opts.Timestamps,
			Since:      opts.Since,
			Stream:     opts.Stream,
		}
	})

	if err != nil {
		err = cmp.Or(context.Cause(ctx), err)
		release()
		return nil, fmt.Errorf("remote: asking for the log of %s: %w", podKey, err)
	}

	return relay.Receive(ctx, conn, release)
}

// Exec runs a command in the pod with the given key, or attaches to the pod, as cluster.Node.Exec does. The client
// needs permission to write the pod's row.
//
// Errors: the errors of cluster.Node.Exec and of [Client.Logs].
func (c *Client) Exec(ctx context.Context, podKey string, opts state.ExecOptions) error {
	if err := podexec.Validate(podKey, opts); err != nil {
		return err
	}

	ctx, release := c.untilClosed(ctx)
	defer release()

	conn, err := c.askAboutPod(ctx, podKey, podexec.Request, func(cluster string) any {
		return podexec.Target{Cluster: cluster, Pod: podKey}
	})

	if err != nil {
		return fmt.Errorf("remote: asking to run a command in %s: %w", podKey, cmp.Or(context.Cause(ctx), err))
	}

	return podexec.Call(ctx, conn, opts)
}

// askAboutPod is ask for a pod that must exist.
func (c *Client) askAboutPod(
	ctx context.Context, podKey, request string, args func(cluster string) any,
) (*peer.Conn, error) {
	return c.ask(ctx, func() error { _, err := c.Store.Get(ctx, c.Pods.Prefix()+podKey); return err }, request, args)
}

// ask sends a request to the client's server, for which awaitServer waits. It tries for as long as the client may need
// to leave one that is lost.
func (c *Client) ask(
	ctx context.Context, awaitServer func() error, request string, args func(cluster string) any,
) (*peer.Conn, error) {
	for began := time.Now(); ; {
		if err := awaitServer(); err != nil {
			return nil, err
		}

		server := c.Store.Stats()
		conn, err := c.askServer(ctx, server.Addr, request, args(server.Cluster))
		if errors.Is(err, peer.ErrUnknownRequest) {
			return nil, fmt.Errorf("%w: %s does not know the request", raftstore.ErrVersion, server.Server)
		}
		if err == nil {
			return conn, nil
		}
		if time.Since(began) > 2*c.cfg.Timeout || !retry.Sleep(ctx, c.cfg.Timeout/10) {
			return nil, podexec.Unreachable(ctx, err)
		}
	}
}

func (c *Client) askServer(ctx context.Context, addr, request string, args any) (*peer.Conn, error) {
	if addr == "" {
		return nil, errors.New("the server was lost")
	}

	dial := func() (net.Conn, error) {
		dialing, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
		defer cancel()
		return c.cfg.Network.DialContext(dialing, "tcp", addr)
	}

	return c.conns.Ask(ctx, addr, dial, c.cfg.TLS, request, args)
}
