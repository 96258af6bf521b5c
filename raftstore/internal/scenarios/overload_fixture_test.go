package scenarios

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	storeclient "github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// overloadLab is three replicas and a client, whose disks and links can be throttled.
type overloadLab struct {
	*testing.T
	cluster          *raftstoretest.Cluster
	links            map[string]narrowNetwork
	leader, follower *raftstore.Store
	client           *outsider // of the follower
}

func newOverloadLab(t *testing.T) *overloadLab {
	l := &overloadLab{T: t, links: map[string]narrowNetwork{}}
	l.cluster = raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) {
		l.links[cfg.Name] = newNarrowNetwork(cfg.Network)
		cfg.Network = l.links[cfg.Name]
	}))

	l.leader, l.follower = l.cluster.Leader(), l.cluster.Follower()
	l.client = l.openClient("client")
	return l
}

func inOverloadLab(t *testing.T, name string, f func(*overloadLab)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) { f(newOverloadLab(t)) })
	})
}

func (l *overloadLab) openClient(name string) *outsider {
	l.links[name] = newNarrowNetwork(l.cluster.Network(name))
	return l.connect(name, l.links[name], l.follower)
}

func (l *overloadLab) connect(name string, network clusterparts.Network, server *raftstore.Store) *outsider {
	c, err := storeclient.Open(storeclient.Config{
		Servers: []string{l.cluster.Addr(server.Stats().Name)}, OnlyServers: true, Network: network,
	})
	l.check(err)
	l.Cleanup(func() { _ = c.Close() })
	l.check(c.WaitReady(l.Context()))
	return &outsider{c, name}
}

func (l *overloadLab) check(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *overloadLab) linkOf(s store) narrowNetwork { return l.links[s.Stats().Name] }

// labSync is the time of a sync, and labRate the bytes a second that a bottleneck carries.
const (
	labSync = 5 * time.Millisecond
	labRate = 2 << 20
)

func (l *overloadLab) at(name string) store {
	return map[string]store{"leader": l.leader, "follower": l.follower, "client": l.client}[name]
}

func (l *overloadLab) slowSyncs(d time.Duration) {
	for _, name := range l.cluster.Names() {
		l.cluster.SlowDisk(name, d)
	}
}

func (l *overloadLab) throttleDisks() {
	l.slowSyncs(labSync)
	for _, name := range l.cluster.Names() {
		l.cluster.ThrottleDisk(name, labRate)
	}
}

// bottlenecks each limit the writes of the store that they return to labRate.
var bottlenecks = map[string]func(l *overloadLab) store{
	"disks, at the leader":    func(l *overloadLab) store { l.throttleDisks(); return l.leader },
	"disks, at a follower":    func(l *overloadLab) store { l.throttleDisks(); return l.follower },
	"disks, through a client": func(l *overloadLab) store { l.throttleDisks(); return l.client },
	"the leader's link": func(l *overloadLab) store {
		l.linkOf(l.leader).up.rate.Store(2 * labRate) // for two followers
		return l.leader
	},
	"a follower's link": func(l *overloadLab) store { l.linkOf(l.follower).up.rate.Store(labRate); return l.follower },
	"a client's link":   func(l *overloadLab) store { l.linkOf(l.client).up.rate.Store(labRate); return l.client },
}

func forEachBottleneck(t *testing.T, f func(*overloadLab, store)) {
	for name, throttle := range bottlenecks {
		inOverloadLab(t, name, func(l *overloadLab) { f(l, throttle(l)) })
	}
}

// expectGoodput checks an overload by the calls a second that the store can take.
func (l *overloadLab) expectGoodput(what string, got *tally, over workload, capacity float64) {
	l.Helper()
	share := float64(got.ok) / over.length.Seconds() / capacity
	l.Logf("%s: %.0f %% of the capacity; %v", what, 100*share, got)
	if share < 0.8 || got.failed()-got.shed > got.failed()/10 {
		l.Errorf("%s: %.0f %% of the capacity; %v", what, 100*share, got)
	}
}

// expectPrompt checks that a put takes no longer than on an idle store.
func (l *overloadLab) expectPrompt(s store) {
	l.Helper()
	began := time.Now()
	l.check(putNoise(s, 0)(l.Context(), 0))
	if took := time.Since(began); took > 4*labSync {
		l.Errorf("a put after the load took %v", took)
	}
}
