// Package runner gives etcd's common tests clusters of raftstore, and etcdctl as their client.
package runner

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"go.etcd.io/etcd/tests/v3/framework/config"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/framework/interfaces"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// Runner implements interfaces.TestRunner.
type Runner struct{}

func (Runner) TestMain(m *testing.M) {
	e2e.BinPath.Etcdctl = filepath.Join(os.Getenv("CLUSTERPARTS_ETCD_TOOLS"), "etcdctl")
	os.Exit(m.Run())
}

func (Runner) BeforeTest(testing.TB) {}

func (Runner) NewCluster(ctx context.Context, t testing.TB, opts ...config.ClusterOption) interfaces.Cluster {
	cfg, c := config.NewClusterConfig(opts...), &cluster{}
	ca, urls, scheme := must(certs.NewAuthority("ca", time.Hour)), map[string]string{}, "http://"
	if cfg.ClientTLS != config.NoTLS {
		c.client, scheme = e2e.ClientConfig{ConnectionType: e2e.ClientTLS, AutoTLS: true}, "https://"
	}

	peers := porttest.Addrs(t, cfg.ClusterSize)
	for i, peer := range peers {
		name := fmt.Sprint("n", i)
		m := &member{
			cluster: c,
			api:     etcdapi.Config{Listen: porttest.Addr(t), ClientURLs: urls, PasswordCost: 4},
			node: raftstore.Config{
				Name:             name,
				Dir:              t.TempDir(),
				Listen:           peer,
				Join:             peers,
				BootstrapExpect:  len(peers),
				Quota:            cfg.QuotaBackendBytes,
				HeartbeatTimeout: 300 * time.Millisecond, // for leases of 2 s
			},
		}

		cert, key, err := ca.Issue(name, time.Hour)
		secured := &tls.Config{
			Certificates: []tls.Certificate{must(tls.X509KeyPair(cert, must(key, err)))},
			RootCAs:      ca.Pool(),
		}
		if cfg.PeerTLS != config.NoTLS {
			m.node.TLS = secured
		}

		if cfg.ClientTLS != config.NoTLS {
			m.api.TLS = secured
		}

		urls[name], c.members = scheme+m.api.Listen, append(c.members, m)
	}

	for _, m := range c.members {
		must(m, m.open())
	}

	for _, m := range c.members {
		must(m, m.api.Store.WaitReady(ctx))
	}

	return c
}

type cluster struct {
	members []*member
	client  e2e.ClientConfig
}

func (c *cluster) Members() (all []interfaces.Member) {
	for _, m := range c.members {
		all = append(all, m)
	}
	return all
}

func (c *cluster) Endpoints() (all []string) {
	for _, m := range c.members {
		all = append(all, m.api.ClientURLs[m.node.Name])
	}
	return all
}

func (c *cluster) Client(opts ...config.ClientOption) (interfaces.Client, error) {
	return e2e.NewEtcdctl(c.client, c.Endpoints(), opts...)
}

func (c *cluster) WaitLeader(t testing.TB) int {
	for t.Context().Err() == nil {
		for i, m := range c.members {
			if m.api.Store.Err() == nil && m.api.Store.Stats().Leading {
				return i
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
	return -1
}

func (c *cluster) Close() error {
	for _, m := range c.members {
		m.Stop()
	}
	return nil
}

type member struct {
	cluster *cluster
	node    raftstore.Config
	api     etcdapi.Config
	server  *etcdapi.Server
}

func (m *member) open() (err error) {
	m.api.Store, err = raftstore.Open(m.node)
	if err == nil {
		m.server, err = etcdapi.Open(m.api)
	}
	return err
}

func (m *member) Start(ctx context.Context) error {
	if err := m.open(); err != nil {
		return err
	}
	return m.api.Store.WaitReady(ctx)
}

func (m *member) Stop() {
	m.server.Close()
	m.api.Store.Close()
}

func (m *member) Client() interfaces.Client {
	return must(e2e.NewEtcdctl(m.cluster.client, []string{m.api.ClientURLs[m.node.Name]}))
}
