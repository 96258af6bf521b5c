// Package testserver stands in for the package by which Kubernetes' storage tests start etcd.
package testserver

import (
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// NewTestConfig returns a configuration of which only the progress interval is used.
func NewTestConfig(testing.TB) *embed.Config { return &embed.Config{} }

// RunEtcd returns a client of a new store. The tests count its calls through the recorders.
func RunEtcd(t testing.TB, cfg *embed.Config) *kubernetes.Client {
	store, err := raftstore.Open(raftstore.Config{
		Name:             "n",
		Dir:              "data",
		FS:               disk.New(),
		BootstrapExpect:  1,
		HeartbeatTimeout: 300 * time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })

	if err := store.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}

	api := etcdapi.Config{Store: store, Listen: "127.0.0.1:0"}
	if cfg != nil {
		api.ProgressInterval = cfg.WatchProgressNotifyInterval
	}

	server, err := etcdapi.Open(api)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })

	c, err := kubernetes.New(clientv3.Config{Endpoints: []string{server.Addr().String()}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })

	recorder := storagetesting.NewKubernetesRecorder(c.Kubernetes)
	c.Kubernetes, c.KV = recorder, storagetesting.NewKVRecorder(c.KV, recorder)
	return c
}
