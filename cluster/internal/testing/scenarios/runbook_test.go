package scenarios

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	backups "github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// These tests follow the runbooks of docs/cluster/operations.md step by step. Change both together.

// site is three machines with real directories and the Config of docs/cluster/README.md, in virtual time. Pods outlive
// their node process.
type site struct {
	*simulation // without a LocalCluster
	dir         string
	network     *memnet.Net
	authority   *certs.Authority
	machines    map[string]*memnet.Host
	nodes       map[string]*cluster.Node
	join        []string

	podsMu  sync.Mutex
	alive   map[string]netip.Addr // by node/pod
	created int
}

const siteFailover = 30 * time.Second // the default

var siteNodes = []string{"n1", "n2", "n3"}

// atSite begins with three pods of the set web, and three of db, each with its name in its claim.
func atSite(t *testing.T, test func(*site)) {
	t.Helper()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		s := &site{
			simulation: &simulation{t: t, ctx: ctx},
			dir:        dir,
			network:    memnet.New(memnet.Config{}),
			authority:  must(certs.NewAuthority("ca", 48*time.Hour))(t),
			machines:   map[string]*memnet.Host{},
			nodes:      map[string]*cluster.Node{},
			alive:      map[string]netip.Addr{},
		}

		defer func() {
			for _, n := range s.nodes {
				n.Close()
			}
			s.network.Close()
			time.Sleep(2 * time.Minute) // the timers of raft and memberlist run out
		}()

		for _, name := range siteNodes {
			s.machines[name] = s.network.Host(name)
			s.join = append(s.join, s.machines[name].Addr().String()+":7000")
			s.certify(name, 24*time.Hour)
		}

		s.open(siteNodes...)
		s.rollOut(s.nodes["n1"], "default/web", webSet(3, "1"))
		s.rollOut(s.nodes["n1"], "default/db", workload.Set{
			Kind:     workload.StatefulSet,
			Replicas: 3,
			Claims:   []workload.Claim{{Name: "data"}},
		})

		time.Sleep(time.Second)
		test(s)
	})
}

func (s *site) path(elements ...string) string {
	return filepath.Join(s.dir, filepath.Join(elements...))
}

func (s *site) certify(name string, life time.Duration) {
	ca, _, err1 := s.authority.PEM()
	cert, key, err2 := s.authority.Issue(name, life)
	check(s.t, errors.Join(err1, err2, os.WriteFile(s.path("ca.crt"), ca, 0o600),
		os.WriteFile(s.path(name+".crt"), cert, 0o600), os.WriteFile(s.path(name+".key"), key, 0o600)))
}

// open starts the nodes, and waits until they are ready.
func (s *site) open(names ...string) {
	s.t.Helper()
	for _, name := range names {
		s.nodes[name] = must(cluster.Open(cluster.Config{
			Name:            name,
			Dir:             s.path(name),
			Listen:          s.machines[name].Addr().String() + ":7000",
			Join:            s.join,
			BootstrapExpect: 3,
			TLS: must(raftstore.LoadTLS(s.path(name+".crt"), s.path(name+".key"), s.path("ca.crt"),
				nil))(s.t),
			Run:     s.run,
			Network: s.machines[name],
			Probe:   func(context.Context, cluster.Running) error { return nil },
			Tune:    func(p *cluster.Parts) { p.Proxy, p.DNS, p.Pressure = nil, nil, nil },
		}))(s.t)
	}

	ctx, cancel := context.WithTimeout(s.ctx, 4*siteFailover)
	defer cancel()

	for _, name := range names {
		check(s.t, s.nodes[name].WaitReady(ctx))
	}
}

func (s *site) run(ctx context.Context, r cluster.Running) error {
	id := r.Status.Node + "/" + r.Name
	s.podsMu.Lock()
	if _, found := s.alive[id]; !found && ctx.Err() == nil {
		s.alive[id] = r.Status.Addrs[0]
		s.created++
		for _, dir := range r.Volumes {
			old, _ := os.ReadFile(filepath.Join(dir, "rows"))
			if os.WriteFile(filepath.Join(dir, "rows"), append(old, '+'), 0o600) != nil {
				s.t.Error("the claim cannot be written")
			}
		}
	}
	s.podsMu.Unlock()

	<-ctx.Done()
	if errors.Is(context.Cause(ctx), cluster.ErrNodeClosed) {
		return cluster.ErrDetached
	}

	s.podsMu.Lock()
	defer s.podsMu.Unlock()

	delete(s.alive, id)
	return nil
}

func (s *site) powerOff(names ...string) {
	for _, name := range names {
		check(s.t, s.nodes[name].Close())
		s.podsMu.Lock()
		maps.DeleteFunc(s.alive, func(id string, _ netip.Addr) bool { return strings.HasPrefix(id, name+"/") })
		s.podsMu.Unlock()
	}
}

// stopAll ignores that the last nodes have no majority to tell.
func (s *site) stopAll() {
	for _, n := range s.nodes {
		_ = n.Shutdown(s.ctx)
	}
}

func (s *site) remove(elements ...string) { check(s.t, os.RemoveAll(s.path(elements...))) }

func (s *site) storeOf(name string) raftstore.Config {
	return raftstore.Config{Name: name, Cluster: "cluster", Dir: s.path(name, "store")}
}

func (s *site) configOf(name string) cluster.Config {
	return cluster.Config{Name: name, Dir: s.path(name), Network: s.machines[name]}
}

// dbOn returns the pod of db whose claim is on a node.
func (s *site) dbOn(node string) string {
	for row := range s.nodes["n1"].Claims.All(s.ctx) {
		if row.Value.Status.Node == node {
			return "default/" + strings.TrimPrefix(row.Value.Name, "data-")
		}
	}
	s.t.Fatalf("no claim is on %s", node)
	return ""
}

func (s *site) claimDir(node, pod string) string {
	return s.path(node, "claims", strings.Replace(pod, "/", "_data-", 1))
}

// expectServing waits until that many pods are ready and no others run, and returns how many were ever started.
func (s *site) expectServing(pods int) (created int) {
	s.t.Helper()
	var state []string
	for deadline := time.Now().Add(4 * siteFailover); time.Now().Before(deadline); time.Sleep(time.Second) {
		ready := 0
		state = nil
		s.podsMu.Lock()
		alive := maps.Clone(s.alive)
		created = s.created
		s.podsMu.Unlock()

		for row := range s.nodes["n1"].Pods.All(s.ctx) {
			p := row.Value
			addr, runs := alive[p.Status.Node+"/"+p.Name]
			if runs && p.Status.Ready && addr == s.machines[p.Status.Node].Addr() && addr == p.Status.Addrs[0] {
				ready++
			}
			state = append(state, fmt.Sprintln(p.Name, p.Status.Node, p.Status.Addrs, p.Status.Ready, p.Status.Message))
		}

		if ready == pods && len(alive) == pods {
			return created
		}
	}

	s.t.Fatalf("not %d pods serve:\n%v", pods, state)
	return 0
}

func (s *site) backUp() *bytes.Buffer {
	var backup bytes.Buffer
	must(s.nodes["n2"].Store.Backup(s.ctx, &backup))(s.t)
	must(raftstore.VerifyBackup(bytes.NewReader(backup.Bytes())))(s.t)
	return &backup
}

func (s *site) removeStores() {
	s.stopAll()
	for _, name := range siteNodes {
		s.remove(name, "store")
	}
}

func (s *site) restore(backup *bytes.Buffer) {
	s.t.Helper()
	s.removeStores()
	must(backups.Restore(s.ctx, s.configOf("n1"), backup, backups.RestoreOptions{}))(s.t)
	s.open("n1")
	s.open("n2", "n3")
}

func TestRunbookBackupAndRestore(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		backup := s.backUp()
		s.rollOut(s.nodes["n1"], "default/later", workload.Set{
			Kind:     workload.StatefulSet,
			Replicas: 1,
			Claims:   []workload.Claim{{Name: "data"}},
		})

		later := s.pod(s.nodes["n1"], "default/later-0").Status
		s.restore(backup)
		if created := s.expectServing(6); created != 7 {
			t.Errorf("%d pods were started; those of the backup were to run on", created)
		}

		stray := func(e cluster.Event) bool { return strings.Contains(e.Message, "belongs to no claim") }
		_, err := os.Stat(s.claimDir(later.Node, "default/later-0"))
		if err != nil || !slices.ContainsFunc(s.nodes[later.Node].Events(), stray) {
			t.Errorf("the claim that the backup lacks is not kept with a warning: %v", err)
		}

		s.rollOut(s.nodes["n3"], "default/web", webSet(3, "2"))
		for _, p := range must(s.nodes["n1"].Sets.Pods(s.ctx, "default/web"))(t) {
			isNew := p.Status.Stop == "" // a pod of the backup may still be stopping
			if isNew && p.Status.Placement <= later.Placement {
				t.Errorf("the fencing token %d comes after %d", p.Status.Placement, later.Placement)
			}
		}
	})
}

// The rows of earlier versions do not name their cluster, so each node has to wait until its old self is Lost.
func TestRunbookRestoreOfAnEarlierVersionsBackup(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		rows := table.New[cluster.NodeInfo](s.nodes["n1"].Store, schema.Nodes)
		for _, name := range siteNodes {
			must(rows.Update(s.ctx, name, func(i *cluster.NodeInfo) error { i.Status.Cluster = ""; return nil }))(t)
		}
		backup := s.backUp()
		s.restore(backup)
		s.expectServing(6)
	})
}

func TestRunbookLostMajority(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		lost2, lost3 := s.dbOn("n2"), s.dbOn("n3")
		s.powerOff("n2", "n3")
		s.remove("n2")
		s.remove("n3")
		s.stopAll()
		must(backups.Recover(s.ctx, s.configOf("n1"), backups.RecoverOptions{DryRun: true}))(t)
		must(backups.Recover(s.ctx, s.configOf("n1"), backups.RecoverOptions{}))(t)
		s.open("n1")
		s.open("n2") // a new machine under the old name; n3 stays away

		n := s.nodes["n1"]
		if err := n.Forget(s.ctx, "n2"); !errors.Is(err, cluster.ErrNodeInUse) {
			t.Errorf("forgetting the new node: %v", err)
		}

		s.within(siteFailover, "n3 is down", func() bool { return !s.nodeStatus(n, "n3").State.HasLease() })
		check(t, n.Forget(s.ctx, "n3"))
		s.expectServing(4)

		for _, pod := range []string{lost2, lost3} { // their data is given up
			must(n.Claims.Delete(s.ctx, strings.Replace(pod, "/", "/data-", 1)))(t)
			must(n.Pods.Delete(s.ctx, pod))(t)
		}

		s.expectServing(6)
	})
}

func TestRunbookEmptiedStore(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		db := s.dbOn("n3")
		check(t, s.nodes["n3"].Close())
		s.remove("n3", "store")
		s.open("n3")
		s.expectServing(6)
		if rows := must(os.ReadFile(filepath.Join(s.claimDir("n3", db), "rows")))(t); len(rows) == 0 {
			t.Error("the claim is empty")
		}
	})
}

func TestRunbookEmptiedDirectory(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		db, saved := s.dbOn("n3"), s.path("saved")
		check(t, os.Rename(s.claimDir("n3", db), saved))
		s.powerOff("n3")
		s.remove("n3")
		s.open("n3")
		s.expectServing(5)
		time.Sleep(siteFailover)
		named := func(e cluster.Event) bool {
			return e.Warning && e.Reason == "FailedMount" && strings.Contains(e.Message, "has lost its data")
		}

		p := s.pod(s.nodes["n1"], db)
		if p.Status.Ready || !strings.Contains(p.Status.Message, s.claimDir("n3", db)) ||
			!slices.ContainsFunc(s.nodes["n1"].Events(), named) {
			t.Fatalf("the pod without its data has %+v", p.Status)
		}

		check(t, errors.Join(os.MkdirAll(s.path("n3", "claims"), 0o755), os.Rename(saved, s.claimDir("n3", db))))
		s.expectServing(6)
		if rows := must(os.ReadFile(filepath.Join(s.claimDir("n3", db), "rows")))(t); string(rows) != "++" {
			t.Errorf("the claim has %q", rows)
		}

		s.powerOff("n3")
		s.remove("n3", "claims")
		s.open("n3")
		s.expectServing(5)
		check(t, os.MkdirAll(s.claimDir("n3", db), 0o755)) // to start empty
		s.expectServing(6)
	})
}

// The claims of earlier versions do not say that they have a directory, as when their backup is restored on new
// machines.
func TestLostClaimOfAnEarlierVersionIsNotHandedOutEmpty(t *testing.T) {
	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		s.rollOut(n, "default/db", workload.Set{
			Kind:     workload.StatefulSet,
			Replicas: 1,
			Claims:   []workload.Claim{{Name: "data"}},
		})

		time.Sleep(time.Second)
		dir, claims := s.runs()[0].Volumes["data-db-0"], table.New[workload.Claim](n.Store, schema.Claims)
		check(t, os.Remove(dir))

		must(claims.Update(s.ctx, "default/data-db-0", func(c *workload.Claim) error {
			c.Status.Provisioned = false
			return nil
		}))(t)

		must(n.Pods.Evict(s.ctx, "default/db-0", "its node was lost"))(t)
		time.Sleep(failover)
		if p := s.pod(n, "default/db-0").Status; p.Ready || !strings.Contains(p.Message, "has lost its data") {
			t.Fatalf("the pod without its data has %+v", p)
		}

		check(t, os.Mkdir(dir, 0o755))
		s.within(failover, "it starts empty", func() bool { return len(s.runs()) == 1 })
	})
}

func TestRunbookNewAddress(t *testing.T) {
	scale.Gate(t)

	for name, reboots := range map[string]bool{"under running pods": false, "after a reboot": true} {
		t.Run(name, func(t *testing.T) {
			atSite(t, func(s *site) {
				check(t, s.nodes["n3"].Shutdown(s.ctx))
				if reboots {
					s.powerOff("n3")
				}
				s.machines["n3"] = s.network.Host("elsewhere")
				s.open("n3")
				if created := s.expectServing(6); created != 8 {
					t.Errorf("%d pods were started; only the two of n3 were to start again", created)
				}
			})
		})
	}
}

// As after an upgrade, when the node names the machine's lasting IPv6 address in the place of its temporary one.
func TestPodsKeepASecondAddressThatTheMachineStillHas(t *testing.T) {
	for _, stillHas := range []bool{true, false} {
		foreign, starts := netip.MustParseAddr("2001:db8::"), 0
		runtime := &servers{listeners: map[string]net.Listener{}}
		configure := func(c *cluster.Config) {
			foreign = foreign.Next()
			second := foreign
			starts++
			if stillHas && starts == 1 {
				second = c.Network.(*memnet.Host).Addr6()
			}
			c.Tune = func(p *cluster.Parts) { p.Gossip.Attributes.Addrs = []netip.Addr{second} }
		}

		node := cluster.Config{Run: runtime.Run, PodNetwork: cluster.PodNetwork{Mode: cluster.SharedAddress}}
		simulate(t, cluster.LocalConfig{Nodes: 1, Node: node, Configure: configure}, func(s *simulation) {
			s.rollOut(s.Node("n1"), "default/a", workload.Set{Kind: workload.StatefulSet, Replicas: 1})
			before := s.pod(s.Node("n1"), "default/a-0").Status
			check(t, s.Node("n1").Shutdown(s.ctx))
			s.restart("n1")
			time.Sleep(failover)
			now := s.pod(s.Node("n1"), "default/a-0").Status
			if len(now.Addrs) != 2 || (now.Placement == before.Placement) != stillHas {
				t.Errorf("the machine has the address: %v; the pod went from %+v to %+v", stillHas, before, now)
			}
		})
	}
}

func TestRunbookRestartRebootAndRemoval(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		for _, name := range siteNodes {
			check(t, s.nodes[name].Shutdown(s.ctx))
			s.open(name)
		}

		if created := s.expectServing(6); created != 6 {
			t.Errorf("after a restart of each program, %d pods were started", created)
		}

		check(t, s.nodes["n1"].Drain(s.ctx, "n3"))
		check(t, s.nodes["n3"].Shutdown(s.ctx))
		s.powerOff("n3")
		s.expectServing(5)
		time.Sleep(3 * siteFailover)
		s.open("n3")
		check(t, s.nodes["n1"].Uncordon(s.ctx, "n3"))
		s.expectServing(6)
		check(t, s.nodes["n3"].LeaveWith(s.ctx, cluster.RemoveOptions{Force: true})) // it has a claim
		s.expectServing(5)
		if len(s.nodes["n1"].Store.Peers()) != 2 {
			t.Error(s.nodes["n1"].Store.Peers())
		}
	})
}

func TestRunbookExpiredCertificates(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		n := s.nodes["n1"]
		expectMetrics(t, n, `cluster_sets_wanted{set="default/web"} 3`, `cluster_sets_ready{set="default/db"} 3`,
			`cluster_troubles{trouble="CertificateInvalid"} 0`)

		for _, name := range siteNodes {
			s.certify(name, time.Minute)
		}

		time.Sleep(20 * time.Second)
		status, _ := askNode(n, "/readyz")
		if status != http.StatusOK || s.nodeStatus(n, "n2").Warnings["CertificateExpiring"] == "" {
			t.Errorf("before the expiry: %d, %v", status, s.nodeStatus(n, "n2").Warnings)
		}

		time.Sleep(time.Minute)
		if status, why := askNode(n, "/readyz"); status == http.StatusOK || !strings.Contains(why, "expired") ||
			!n.Stats().CertificateExpiry.Before(time.Now()) {
			t.Errorf("after the expiry: %d, %s", status, why)
		}

		expectMetrics(t, n, `cluster_troubles{trouble="CertificateInvalid"} 1`,
			"cluster_certificate_expiry_timestamp_seconds ")
		s.network.Partition([]string{"n1"}, []string{"n2"}) // the connections that were open are gone
		time.Sleep(siteFailover)
		s.network.Heal()
		time.Sleep(siteFailover)

		for _, name := range siteNodes {
			s.certify(name, time.Hour)
		}

		s.within(4*siteFailover, "all are ready", func() bool {
			return !slices.ContainsFunc(siteNodes, func(name string) bool {
				status, _ := askNode(s.nodes[name], "/readyz")
				return status != http.StatusOK
			})
		})

		s.expectServing(6)
		if len(s.nodeStatus(n, "n2").Warnings) > 0 {
			t.Error(s.nodeStatus(n, "n2").Warnings)
		}

		s.authority = must(certs.NewAuthority("short", 20*time.Second))(t)
		s.certify("n1", time.Hour)
		time.Sleep(40 * time.Second)
		if warning := n.Stats(); !warning.Troubles["CertificateInvalid"] {
			t.Errorf("the authority has expired: %v", warning.Troubles)
		}
	})
}
