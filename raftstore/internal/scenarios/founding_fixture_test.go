package scenarios

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

var (
	foundingLAN = memnet.Link{Latency: 100 * time.Microsecond, Jitter: 100 * time.Microsecond}
	foundingWAN = memnet.Link{Latency: 185 * time.Millisecond, Jitter: 15 * time.Millisecond, Loss: 0.01}
)

// foundingSite has machines with fixed addresses, on which replicas run with the default of all other settings.
type foundingSite struct {
	*testing.T
	net      *memnet.Net
	isSecure bool
	lookUp   func() []string // resolves each name; if nil, names are dialed as they are
	configs  map[string]raftstore.Config
	disks    map[string]*disk.Disk
	stores   map[string]*raftstore.Store // those that run
}

func atFoundingSite(t *testing.T, seed uint64, link memnet.Link, f func(*foundingSite)) {
	synctest.Test(t, func(t *testing.T) {
		s := &foundingSite{
			T: t, net: memnet.New(memnet.Config{Seed: seed, Link: link}), isSecure: true,
			configs: map[string]raftstore.Config{}, disks: map[string]*disk.Disk{},
			stores: map[string]*raftstore.Store{},
		}
		defer s.net.Close()
		defer func() { s.crash(memnet.Reset, s.running()...) }()

		f(s)
	})
}

func (s *foundingSite) running() []string { return slices.Sorted(maps.Keys(s.stores)) }

func (s *foundingSite) addrs(names ...string) (addrs []string) {
	for _, name := range names {
		addrs = append(addrs, fmt.Sprint(s.net.Host(name).Addr(), ":7001"))
	}
	return addrs
}

// open starts replicas with cfg, and start with the Config that they last had.
func (s *foundingSite) open(cfg raftstore.Config, names ...string) {
	for _, name := range names {
		s.configs[name] = cfg
	}
	s.start(names...)
}

func (s *foundingSite) start(names ...string) {
	for _, name := range names {
		if s.disks[name] == nil {
			s.disks[name] = disk.New()
		}

		cfg, host := s.configs[name], s.net.Host(name)
		if cfg.Name == "" {
			cfg.Name = name
		}
		cfg.Dir, cfg.FS, cfg.Listen, cfg.Network = "data", s.disks[name], s.addrs(name)[0], host
		if s.lookUp != nil {
			cfg.Network = namingNetwork{host, s.lookUp}
		}

		var err error
		if s.isSecure && cfg.TLS == nil {
			cfg.TLS, err = raftstore.SecretTLS(cfg.Name, "q7Vn2KxR9bTz4LmW8cYp1HdF6sJg3NeA0uXo5ZiQ")
			s.check(err)
		}

		host.Restart()
		s.stores[name], err = raftstore.Open(cfg)
		s.check(err)
	}
}

func (s *foundingSite) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *foundingSite) crash(mode memnet.CrashMode, names ...string) {
	for _, name := range names {
		s.net.Host(name).Crash(mode)
		s.disks[name] = s.disks[name].Kill()
		if store := s.stores[name]; store != nil {
			_ = store.Close() // it has lost its disk
		}
		delete(s.stores, name)
	}
}

func (s *foundingSite) wipe(mode memnet.CrashMode, names ...string) {
	s.crash(mode, names...)
	for _, name := range names {
		delete(s.disks, name)
	}
}

// awaitReady waits for all replicas that run, and returns their cluster.
func (s *foundingSite) awaitReady() string {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), 2*time.Minute)
	defer cancel()

	for _, name := range s.running() {
		if err := s.stores[name].WaitReady(ctx); err != nil {
			for _, other := range s.running() {
				stats := s.stores[other].Stats()
				s.Logf("%s: cluster %q, term %d, waits %q", other, stats.Cluster, stats.Term, stats.Waiting)
			}
			s.Fatalf("%s is not ready: %v", name, err)
		}
	}

	cluster := s.stores[s.running()[0]].Stats().Cluster
	s.wantNoOtherCluster(cluster)
	return cluster
}

func (s *foundingSite) listOutsiders(cluster string) []string {
	return slices.DeleteFunc(s.running(), func(name string) bool {
		got := s.stores[name].Stats().Cluster
		return got == "" || got == cluster
	})
}

func (s *foundingSite) wantNoOtherCluster(cluster string) {
	s.Helper()
	if outsiders := s.listOutsiders(cluster); len(outsiders) > 0 {
		s.Fatalf("%v are in a second cluster", outsiders)
	}
}

// grow starts a cluster of one, and adds replicas that get a vote.
func (s *foundingSite) grow(cfg raftstore.Config, first string, others ...string) (cluster string) {
	s.Helper()
	cfg.BootstrapExpect = 1
	s.open(cfg, first)

	cfg.BootstrapExpect, cfg.Join = 0, s.addrs(first)
	s.open(cfg, others...)
	cluster = s.awaitReady()

	for _, name := range others {
		s.check(s.stores[name].RequestPromotion(s.Context()))
	}
	time.Sleep(3 * time.Second) // all learn of the last change
	return cluster
}
