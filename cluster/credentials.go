package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/credentials"
	"github.com/clusterparts/clusterparts/cluster/internal/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/trust"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/raftstore"
)

// NewCluster is the Config.Token of a cluster's first node, which makes the authority. It is no secret.
const NewCluster = "new"

func credentialsDir(nodeDir string) string { return filepath.Join(nodeDir, "credentials") }

func (c *Config) checkToken(isWorker bool) string {
	switch {
	case c.Token != "" && c.TLS != nil:
		return "excludes TLS; where the servers have TLS they need no token, and workers only a token"
	case c.Token == "" || c.Token == NewCluster:
		return ""
	}

	token, err := trust.ParseToken(c.Token)
	if err != nil {
		return err.Error()
	} else if token.Role == trust.Worker && !isWorker {
		return "is for a worker, and Dir is a server's: see Node.Demote"
	} else if token.Role != trust.Server && !isWorker {
		return fmt.Sprintf("is for a %.40s; must be for a server or a worker", token.Role)
	}

	return ""
}

func configFault(field, reason string) error {
	return &clusterparts.FieldError{Object: "cluster.Config", Path: field, Reason: reason}
}

// openCredentials settles the node's TLS. It returns nil unless that comes from the cluster's own authority.
func (w *wiring) openCredentials() (peer.Guard, error) {
	c, cfg := &w.cfg, w.credentialsConfig()
	hasJoined := credentials.Exist(cfg.Dir)
	w.tls = c.TLS
	if c.TLS != nil || c.Token == "" && !hasJoined {
		return nil, nil
	}

	if token, err := trust.ParseToken(c.Token); err == nil && !hasJoined {
		cfg.Token = &token
		if len(c.Join) == 0 {
			return nil, configFault("Join", "is required with a token")
		} else if c.BootstrapExpect != 0 {
			return nil, configFault("BootstrapExpect", "must be 0 with a token, whose cluster exists")
		}
	}

	keeper, err := credentials.Open(cfg)
	if err != nil {
		return nil, err
	}

	w.credentials, w.tls = &credentials.Replica{Keeper: keeper}, keeper.TLS()
	return keeper, nil
}

func (w *wiring) credentialsConfig() credentials.Config {
	return credentials.Config{
		Dir: credentialsDir(w.cfg.Dir), Cluster: w.cfg.Cluster, Node: w.name, OnlyWorkers: w.cfg.TLS != nil,
		Patience: w.credentialsPatience(), Fatal: w.stopForFault, Logger: w.log,
	}
}

func (w *wiring) credentialsPatience() time.Duration {
	return min(max(w.timings.Lease, 2*time.Second), 10*time.Second)
}

func (w *wiring) checkPartsForCredentials() error {
	if p := &w.parts; w.credentials != nil && (p.Store == nil || p.OwnGossip != nil) {
		return configFault("Token", "needs Parts.Store, and excludes Parts.OwnGossip; use TLS with those")
	}
	return nil
}

// wireCredentials makes the authority of a first node. One with a store but no credentials has been restored, or has
// had none so far.
func (w *wiring) wireCredentials() error {
	if w.cfg.TLS != nil {
		keeper, err := credentials.Open(w.credentialsConfig())
		if err != nil {
			return err
		}
		w.credentials = &credentials.Replica{Keeper: keeper}
	}

	c := w.credentials
	if c == nil {
		return nil
	}

	c.Store, c.SecretKey = w.Store, keyring.FromSeed(w.parts.SecretKey)
	if c.HasJoined() || w.cfg.Token != NewCluster {
		return nil
	}
	if w.cfg.BootstrapExpect != 1 && w.Store.Stats().Cluster == "" {
		return configFault("Token",
			"is NewCluster, which starts a cluster of one: leave Join and BootstrapExpect out, or give a token of the cluster to join")
	}

	return c.Found()
}

func (w *wiring) credentialID() string {
	if w.credentials == nil {
		return ""
	}
	return w.credentials.ID()
}

// settleAuthority comes before the node's row, so that a cluster with a node and no authority has none to come. It
// stops a node that would serve a cluster with an authority to anybody, as after a restore.
func (w *wiring) settleAuthority(ctx context.Context) error {
	if w.credentials != nil {
		return w.credentials.Publish(ctx)
	}

	_, err := w.Store.Get(ctx, schema.Authority)
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	} else if err == nil {
		err = configFault("Token", "or TLS is required: the cluster has an authority, and the node no credentials")
		w.stopForFault(err)
	}

	return err
}

// checkTakesWorkers keeps a server from giving up its place when no token would let it back in.
func (w *wiring) checkTakesWorkers(ctx context.Context) error {
	_, err := w.Store.Update(ctx, func(tx *raftstore.Tx) error {
		return schema.CheckVersions(schema.ReadServersTx(tx, w.Store.Peers()...))
	})
	return err
}

// retireCredentials follows the Close of a node that has left. others are the addresses of the servers that stay.
func (w *wiring) retireCredentials(ctx context.Context, others []string) (err error) {
	if w.credentialID() != "" && w.credentials.HasJoined() && len(others) > 0 {
		err = w.credentials.Retire(ctx, w.dialForCredentials, others)
	}
	return errors.Join(err, os.RemoveAll(credentialsDir(w.cfg.Dir)), os.RemoveAll(workerDir(w.cfg.Dir)))
}

func (w *wiring) dialForCredentials(ctx context.Context, addr string) (net.Conn, error) {
	return peer.Dial(ctx, w.cfg.Network, peer.Credentials, addr)
}

func (w *wiring) startCredentials() {
	c := w.credentials
	if c == nil {
		w.port.Refuse(peer.Credentials)
		w.checkExposure()
		return
	}

	w.loops.Go(func() { c.Serve(w.ctx, w.port.Listener(peer.Credentials)) })
	w.keepRunning("saving credentials", c.Save)
	if w.cfg.TLS == nil {
		w.loops.Go(func() { c.AskOthers(w.ctx, w.dialForCredentials, w.otherServers) })
		w.keepRunning("expiry of tokens", c.ExpireConnections)
	}

	w.keepRunning("credentials", c.Follow)
	if w.parts.WatchOnly {
		return
	}

	w.keepRunning("publishing credentials", c.KeepPublished)
	w.keepRunning("tokens of workers", c.DropWorkerTokens)
	w.keepRunning("keys of earlier nodes", func(ctx context.Context) error {
		if w.waitReady(ctx) != nil {
			return nil
		}
		if err := errors.Join(c.ClaimName(ctx), w.completePromotion()); err != nil {
			return err
		}
		<-ctx.Done()
		return nil
	})
}

// otherServers returns the addresses in Join, and those that the store remembers.
func (w *wiring) otherServers(ctx context.Context) []string {
	addrs := peer.ResolveAll(ctx, w.cfg.Network, w.cfg.Join)
	return append(slices.DeleteFunc(addrs, func(addr string) bool {
		return addr == w.addr.String()
	}), w.otherPeers()...)
}

func (w *wiring) otherPeers() (addrs []string) {
	if w.Store == nil {
		return nil
	}
	for _, p := range w.Store.Peers() {
		if p.Addr.IsValid() && p.Name != w.name {
			addrs = append(addrs, p.Addr.String())
		}
	}
	return addrs
}

func (w *wiring) checkExposure() {
	_, isLocal := w.cfg.Network.(*memnet.Host)
	if addr := w.port.Addr(); w.tls == nil && !isLocal && !addr.Addr().IsLoopback() {
		w.reportTrouble(unauthenticated,
			"whoever reaches "+addr.String()+" can run pods and read all data; set Config.Token")
	}
}
