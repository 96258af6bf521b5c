package conformance

import (
	"net/url"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// startEtcd returns the address of an etcd of one node.
func startEtcd(t *testing.T) string {
	cfg, anyPort := embed.NewConfig(), []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	cfg.Dir, cfg.UnsafeNoFsync, cfg.ZapLoggerBuilder = t.TempDir(), true, embed.NewZapLoggerBuilder(zap.NewNop())
	cfg.BcryptCost = 4
	cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = anyPort, anyPort
	cfg.ListenClientUrls = []url.URL{{Scheme: "http", Host: porttest.Addr(t)}} // its JSON gateway dials it
	cfg.InitialCluster = cfg.InitialClusterFromName(cfg.Name)
	etcd := must(embed.StartEtcd(cfg))
	t.Cleanup(etcd.Close)

	<-etcd.Server.ReadyNotify()
	return etcd.Clients[0].Addr().String()
}

// startOurs returns the address of a store of one node.
func startOurs(t *testing.T) string {
	store := must(raftstore.Open(raftstore.Config{Name: "n", Dir: "data", FS: disk.New(), BootstrapExpect: 1}))
	t.Cleanup(func() { store.Close() })

	server := must(etcdapi.Open(etcdapi.Config{
		Store:          store,
		Listen:         "127.0.0.1:0",
		RequestTimeout: time.Minute,
		PasswordCost:   4,
	}))
	t.Cleanup(func() { server.Close() })

	return server.Addr().String()
}

func connect(t *testing.T, endpoints ...string) *clientv3.Client {
	c := must(clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()}))
	t.Cleanup(func() { c.Close() })
	return c
}
