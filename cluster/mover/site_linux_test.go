package mover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestMain(m *testing.M) {
	scale.RelaxCollector()
	m.Run()
}

// site is a cluster in virtual time, whose pods are databases that check their files.
type site struct {
	*testing.T
	*cluster.LocalCluster
	ctx context.Context
	dir string

	mu        sync.Mutex
	databases map[string]*database // by the pod's name
	trap      *trap
	received  int // bytes, by all nodes
}

type database struct {
	node   string // "" while it does not run
	dirs   map[string]string
	rows   int // that were written
	starts int
}

// memoryDir keeps the syncs of a test from waiting for all that other tests have written.
func memoryDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "mover")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

func atSite(t *testing.T, cfg cluster.LocalConfig, test func(*site)) {
	t.Helper()
	if cfg.Dir == "" {
		cfg.Dir = memoryDir(t)
	}

	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		s := &site{T: t, ctx: ctx, dir: cfg.Dir, databases: map[string]*database{}}
		cfg.InMemory = true
		cfg.Node.Run, cfg.Node.Failover = s.runDatabase, 10*time.Second
		cfg.Node.Addons = []cluster.Addon{s.watchedAddon(Config{Reserve: 1})}

		var err error
		s.LocalCluster, err = cluster.Local(ctx, cfg)
		s.check(err)

		defer time.Sleep(time.Hour) // the timers of raft and memberlist run out
		defer s.Close()
		test(s)
	})
}

func (s *site) check(errs ...error) {
	s.Helper()
	if err := errors.Join(errs...); err != nil {
		s.Fatal(err)
	}
}

func second[T any](_ T, err error) error { return err }

func (s *site) expectError(err, want error, text string) {
	s.Helper()
	if !errors.Is(err, want) || !strings.Contains(fmt.Sprint(err), text) {
		s.Fatalf("the error is %v; want %v, with %q", err, want, text)
	}
}

func (s *site) await(what string, isDone func() bool) {
	s.Helper()
	for deadline := time.Now().Add(3 * time.Minute); !isDone(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			transfers, _ := List(s.ctx, s.server())
			pod, _ := s.server().Pods.Get(s.ctx, "default/db-0")
			s.Fatalf("it never happens that %s; the transfers are %+v, and db-0 on %q says %q",
				what, transfers, pod.Value.Status.Node, pod.Value.Status.Message)
		}
	}
}

// server returns one that does not lead, if there is one.
func (s *site) server() (found *cluster.Node) {
	for _, n := range s.Nodes() {
		if !n.IsWorker() && (found == nil || n.Leader() != n.Name()) {
			found = n
		}
	}
	return found
}

func (s *site) start(name string) {
	s.Helper()
	n, err := s.Start(name)
	s.check(err)
	s.check(n.WaitReady(s.ctx))
}

const bulkBytes = 1 << 20

var bulk = func() []byte {
	data := make([]byte, bulkBytes)
	rand.NewChaCha8([32]byte{}).Read(data)
	return data
}()

// runDatabase fails the test if the pod runs twice, or if any of its claims lacks anything that it has written.
func (s *site) runDatabase(ctx context.Context, r cluster.Running) error {
	if ctx.Err() != nil { // the node only stops what an earlier process may have left
		return nil
	}

	s.withDatabase(r.Name, func(d *database) {
		if d.node != "" {
			s.Errorf("%s starts on %s, and runs on %s", r.Name, r.Status.Node, d.node)
		}
		if len(r.Volumes) != len(r.Claims) {
			s.Errorf("%s starts with only %v", r.Name, r.Volumes)
		}

		d.node, d.dirs, d.starts = r.Status.Node, r.Volumes, d.starts+1
		for _, dir := range d.dirs {
			s.openFiles(dir, d.rows)
		}
	})

	defer s.withDatabase(r.Name, func(d *database) { d.node = "" })

	for isRunning := true; ; isRunning = retry.Sleep(ctx, 500*time.Millisecond) {
		s.withDatabase(r.Name, (*database).addRow) // also as it stops, so that the final copy is needed
		if !isRunning {
			return nil
		}
	}
}

func (s *site) withDatabase(name string, f func(*database)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.databases[name] == nil {
		s.databases[name] = new(database)
	}
	f(s.databases[name])
}

func (s *site) openFiles(dir string, rows int) {
	if rows == 0 {
		os.WriteFile(filepath.Join(dir, "bulk"), bulk, 0o600)
		return
	}

	count, _ := os.ReadFile(filepath.Join(dir, "rows"))
	data, _ := os.ReadFile(filepath.Join(dir, "bulk"))
	if string(count) != fmt.Sprint(rows) || !bytes.Equal(data, bulk) {
		s.Errorf("%s has %q of %d rows, or its bulk of %d bytes differs", dir, count, rows, len(data))
	}
}

func (d *database) addRow() {
	d.rows++
	for _, dir := range d.dirs {
		os.WriteFile(filepath.Join(dir, "rows"), fmt.Append(nil, d.rows), 0o600)
	}
}

func (s *site) database(name string) (copied database) {
	s.withDatabase(name+"-0", func(d *database) { copied = *d })
	return copied
}

func (s *site) awaitRunning(name, node string) {
	s.Helper()
	s.await(name+" runs on "+node, func() bool { return s.database(name).node == node })
}

// deploy starts the pod NAME-0 on a node, and returns the key of its claim "data". Its other claims have those classes.
func (s *site) deploy(name, node string, classes ...string) string {
	s.Helper()
	n := s.server()
	set := workload.Set{Kind: workload.StatefulSet, Replicas: 1, Claims: []workload.Claim{{Name: "data"}}}
	for _, class := range classes {
		set.Claims = append(set.Claims, workload.Claim{Name: class, Class: class, Size: 16 << 20})
	}

	s.check(second(n.StorageClasses.Put(s.ctx, "kept", workload.StorageClass{Retain: true})))
	for _, other := range s.Nodes() {
		if other.Name() != node {
			s.check(n.Cordon(s.ctx, other.Name()))
			defer n.Uncordon(s.ctx, other.Name())
		}
	}

	s.check(second(n.Sets.Put(s.ctx, "default/"+name, set)))
	s.awaitRunning(name, node)
	time.Sleep(time.Second)
	return "default/data-" + name + "-0"
}

func (s *site) scale(name string, replicas int) {
	s.Helper()
	s.check(second(s.server().Sets.Update(s.ctx, "default/"+name, func(set *workload.Set) error {
		set.Replicas = replicas
		return nil
	})))

	s.await(name+" is scaled", func() bool { return (s.database(name).node != "") == (replicas > 0) })
	time.Sleep(2 * time.Second)
}

// listData returns what a node has of claims and volumes, with its stages.
func (s *site) listData(node string) (names []string) {
	for _, parent := range []string{volume.ClaimsDir, volume.VolumesDir} {
		entries, _ := os.ReadDir(filepath.Join(s.dir, node, parent))
		for _, entry := range entries {
			names = append(names, entry.Name())
		}
	}
	return names
}

func (s *site) awaitData(node string, count int) {
	s.Helper()
	s.await(fmt.Sprint(node, " has ", count, " directories"), func() bool { return len(s.listData(node)) == count })
}

// moveLater returns a function that waits for the result.
func (s *site) moveLater(claim, to string) func() (Transfer, error) {
	n := s.server()
	var t Transfer
	result := make(chan error, 1)

	go func() {
		var err error
		t, err = Move(s.ctx, n, claim, MoveOptions{To: to})
		result <- err
	}()

	return func() (Transfer, error) {
		err := <-result
		return t, err
	}
}

// moment is a point in a request, as the node that serves it sees it.
type moment struct {
	op   string
	live bool
	when string // "before", "amid" its data, or "after" its work and before its answer
}

// trap holds a request up at a moment.
type trap struct {
	moment
	sprung, released chan struct{}
}

func (s *site) setTrap(at moment) *trap {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.trap = &trap{moment: at, sprung: make(chan struct{}), released: make(chan struct{})}
	return s.trap
}

func (s *site) awaitTrap(t *trap) {
	s.Helper()
	select {
	case <-t.sprung:
	case <-time.After(5 * time.Minute):
		s.Fatalf("no request comes to %+v", t.moment)
	}
}

func (s *site) watchedAddon(cfg Config) cluster.Addon {
	addon := Addon(cfg)
	open := addon.Open
	addon.Open = func(n *cluster.Node) (cluster.Attachment, error) {
		a, err := open(n)
		serve := a.Serve
		a.Serve = func(ctx context.Context, from string, c net.Conn) {
			serve(ctx, from, &watchedConn{Conn: c, site: s, stopped: ctx.Done()})
		}
		return a, err
	}

	return addon
}

type watchedConn struct {
	net.Conn
	site    *site
	stopped <-chan struct{}

	request string // under site.mu
	read    int
}

func (c *watchedConn) Read(data []byte) (int, error) {
	n, err := c.Conn.Read(data)

	c.site.mu.Lock()
	c.site.received += n
	if len(c.request) < 200 {
		c.request += string(data[:n])
	}
	c.site.mu.Unlock()

	c.read += n
	c.pass("before")
	if c.read > bulkBytes*2/3 {
		c.pass("amid")
	}

	return n, err
}

func (c *watchedConn) Write(frame []byte) (int, error) {
	if frame[0] == frameEnd {
		c.pass("after")
	}
	return c.Conn.Write(frame)
}

func (c *watchedConn) pass(when string) {
	c.site.mu.Lock()
	t := c.site.trap

	isHere := t != nil && t.when == when && strings.Contains(c.request, `"op":"`+t.op+`"`) &&
		strings.Contains(c.request, `"live":true`) == t.live
	if isHere {
		c.site.trap = nil
	}
	c.site.mu.Unlock()

	if !isHere {
		return
	}

	close(t.sprung)
	select {
	case <-t.released:
	case <-c.stopped:
	}
}

func (s *site) receivedBytes() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.received
}
