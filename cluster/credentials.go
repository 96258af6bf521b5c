package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore"
)

// NewCluster is the Config.Token of a cluster's first node, which creates the cluster's CA. The value is no
// secret. If a server of an existing cluster calls the node before it has founded its own, as after a lost directory,
// the node stops, and [Node.Err] has a *clusterparts.FieldError for Token.
const NewCluster = "new"

func credentialsDir(nodeDir string) string { return filepath.Join(nodeDir, "credentials") }

// removeCredentials removes the credentials of both roles from a node's directory.
func removeCredentials(nodeDir string) error {
	serverErr := platform.RemoveAll(credentialsDir(nodeDir))
	workerErr := platform.RemoveAll(workerDir(nodeDir))
	if err := errors.Join(serverErr, workerErr); err != nil {
		return fmt.Errorf("cluster: removing the node's credentials: %w", err)
	}

	return nil
}

// credentialsPatience is how long a node waits for one server's answer about credentials.
func credentialsPatience(t timing.Timings) time.Duration {
	return min(max(t.Lease, 2*time.Second), 10*time.Second)
}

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
		return "is for a worker, and this node is a server: it has to leave or be demoted first"
	} else if token.Role != trust.Server && token.Role != trust.Founder && !isWorker {
		return fmt.Sprintf("is for a %.40s; must be for a server or a worker", token.Role)
	}

	return ""
}

func configFault(field, reason string) error {
	return &clusterparts.FieldError{Object: "cluster.Config", Path: field, Reason: reason}
}

// openCredentials settles the node's TLS. It returns nil unless that comes from the cluster's own CA.
func (s *server) openCredentials() (peer.Guard, error) {
	c := &s.cfg
	cfg := s.credentialsConfig()
	hasJoined := credentials.Exist(cfg.Dir)
	s.tls = c.TLS
	if c.TLS != nil || c.Token == "" && !hasJoined {
		return nil, nil
	}

	if token, err := trust.ParseToken(c.Token); err == nil {
		if !hasJoined || credentials.AwaitsOtherFounding(cfg.Dir, token) {
			if err := s.prepareFirstJoin(token); err != nil {
				return nil, err
			}
		}

		if token.Role == trust.Founder {
			token = token.JoinToken(trust.Server)
		}
		cfg.Token = &token
	}

	keeper, err := credentials.Open(cfg)
	if err != nil {
		return nil, err
	}

	s.credentials = &credentials.Replica{Keeper: keeper}
	s.tls = keeper.TLS()
	return keeper, nil
}

// prepareFirstJoin is for a server that has a token and has been in no cluster.
func (s *server) prepareFirstJoin(token trust.Token) error {
	c := &s.cfg
	switch {
	case len(c.Join) == 0: // BootstrapExpect would be 1 by default, and each machine would found its own cluster
		return configFault("Join", "is required with a token")
	case c.BootstrapExpect == 0:
		return credentials.RemoveFounding(credentialsDir(c.Dir))
	case token.Role != trust.Founder:
		return configFault("BootstrapExpect", "must be 0 with a token whose cluster exists")
	}

	return credentials.SaveFounding(credentialsDir(c.Dir), token)
}

func (s *server) credentialsConfig() credentials.Config {
	return credentials.Config{
		Dir:         credentialsDir(s.cfg.Dir),
		Cluster:     s.cfg.Cluster,
		Node:        s.name,
		OnlyWorkers: s.cfg.TLS != nil,
		WasWorker:   credentials.IsWorker(workerDir(s.cfg.Dir)),
		Patience:    credentialsPatience(s.timings),
		Fatal:       s.stopForFault,
		Logger:      s.log,
	}
}

func (s *server) checkPartsForCredentials() error {
	if p := &s.parts; s.credentials == nil || p.Store != nil && p.OwnGossip == nil {
		return nil
	}

	if s.hasImpliedToken {
		return configFault("Token", "is NewCluster by default for a lone new node that may run processes, and so "+
			"needs Parts.Store and excludes Parts.OwnGossip; use TLS with those, or Goroutines for Run, or Insecure")
	}
	return configFault("Token", "needs Parts.Store, and excludes Parts.OwnGossip; use TLS with those")
}

// wireCredentials creates the CA of a first node. A node with a store but no credentials has been restored, or has
// had none so far.
func (s *server) wireCredentials() error {
	if s.cfg.TLS != nil {
		keeper, err := credentials.Open(s.credentialsConfig())
		if err != nil {
			return err
		}
		s.credentials = &credentials.Replica{Keeper: keeper}
	}

	c := s.credentials
	if c == nil {
		return nil
	}

	c.Store = s.Store
	c.FindWaitingPods = s.findWaitingPods
	c.SecretKey = keyring.FromSeed(s.parts.SecretKey)
	if c.HasJoined() || s.cfg.Token != NewCluster {
		return nil
	}
	if s.cfg.BootstrapExpect != 1 && s.Store.Stats().Cluster == "" {
		return configFault("Token",
			"is NewCluster, which starts a cluster of one: leave Join and BootstrapExpect out, or give a token of the cluster to join")
	}

	s.hasMadeAuthority = true
	return c.Found()
}

func (s *server) credentialID() string {
	if s.credentials == nil {
		return ""
	}
	return s.credentials.ID()
}

// settleAuthority comes before the node's row, so that a cluster with a node and no CA has none to come. It
// stops a node that would serve a cluster with a CA to anybody, as after a restore.
func (s *server) settleAuthority(ctx context.Context) error {
	if s.credentials != nil {
		return s.credentials.Publish(ctx)
	}

	_, err := s.Store.Get(ctx, schema.Authority)
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	} else if err == nil {
		err = configFault("Token", "or TLS is required: the cluster has an authority, and the node no credentials; "+
			"give a restored node NewCluster")
		s.stopForFault(err)
	}

	return err
}

// checkTakesWorkers keeps a server from giving up its place when no token would let it back in.
func (s *server) checkTakesWorkers(ctx context.Context) error {
	_, err := s.Store.Update(ctx, func(tx *raftstore.Tx) error {
		return schema.CheckCredentials(schema.ReadServersTx(tx, s.Store.Peers()...))
	})
	return err
}

// retireCredentials follows the Close of a server that has left. others are the addresses of the servers that stay.
// It goes on after ctx has ended, since the server could never ask again.
func (s *server) retireCredentials(ctx context.Context, others []string) (err error) {
	ctx = context.WithoutCancel(ctx) // Retire has a time limit of its own

	if s.credentialID() != "" && s.credentials.HasJoined() && len(others) > 0 {
		err = s.credentials.Retire(ctx, s.dialForCredentials, others)
	}

	return errors.Join(err, removeCredentials(s.cfg.Dir))
}

func (s *server) dialForCredentials(ctx context.Context, addr string) (net.Conn, error) {
	return peer.Dial(ctx, s.cfg.Network, peer.Credentials, addr)
}

func (s *server) startCredentials() {
	c := s.credentials
	if c == nil {
		s.port.Refuse(peer.Credentials)
		s.reportExposure()
		return
	}

	s.loops.Go(func() { c.Serve(s.ctx, s.port.Listener(peer.Credentials)) })
	s.keepRunning("saving credentials", s.saveCredentials)
	if s.cfg.Token == NewCluster {
		s.loops.Go(s.stopForSurvivor)
	}
	if s.cfg.TLS == nil {
		s.loops.Go(func() { c.AskOthers(s.ctx, s.dialForCredentials, s.otherServers) })
		s.keepRunning("expiry of tokens", c.ExpireConnections)
	}

	s.keepRunning("credentials", c.Follow)
	if s.parts.WatchOnly {
		return
	}

	s.keepRunning("publishing credentials", c.KeepPublished)
	if s.cfg.TLS == nil {
		s.keepRunning("founding", c.FinishFounding)
	}
	s.keepRunning("tokens of workers", c.DropWorkerTokens)
	s.keepRunning("keys of earlier nodes", s.revokeEarlierKeys)
}

// revokeEarlierKeys ends the keys that other nodes of this name have had, once the server is ready.
func (s *server) revokeEarlierKeys(ctx context.Context) error {
	if s.waitReady(ctx) != nil {
		return nil //nolint:nilerr // the node is stopping
	}

	claimErr := s.credentials.ClaimName(ctx)
	promotionErr := s.completePromotion()
	if err := errors.Join(claimErr, promotionErr); err != nil {
		return err
	}

	<-ctx.Done()
	return nil
}

// otherServers returns the addresses in Join, and those that the store remembers.
func (s *server) otherServers(ctx context.Context) []string {
	addrs := peer.ResolveAll(ctx, s.cfg.Network, s.cfg.Join)
	addrs = slices.DeleteFunc(addrs, func(addr string) bool { return addr == s.addr.String() })
	return append(addrs, s.otherPeers()...)
}
