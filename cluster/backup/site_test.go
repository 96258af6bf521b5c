package backup_test

import (
	"bytes"
	"context"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestMain(m *testing.M) {
	scale.RelaxCollector()
	m.Run()
}

// site is machines with real directories, in virtual time.
type site struct {
	*testing.T
	dir      string
	network  *memnet.Net
	nodes    map[string]*cluster.Node
	failover time.Duration
	addons   []cluster.Addon
	run      func(context.Context, cluster.Running) error
}

func atSite(t *testing.T, test func(*site)) {
	t.Helper()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		s := &site{
			T:        t,
			dir:      dir,
			network:  memnet.New(memnet.Config{}),
			nodes:    map[string]*cluster.Node{},
			failover: 10 * time.Second,
		}

		defer func() {
			for _, n := range s.nodes {
				n.Close()
			}
			s.network.Close()
			time.Sleep(time.Hour) // the timers of raft and memberlist run out
		}()

		test(s)
	})
}

func (s *site) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *site) ctx() context.Context {
	ctx, cancel := context.WithTimeout(s.Context(), 6*s.failover)
	s.Cleanup(cancel)
	return ctx
}

func (s *site) path(elements ...string) string {
	return filepath.Join(s.dir, filepath.Join(elements...))
}

func (s *site) addrOf(name string) string { return s.network.Host(name).Addr().String() + ":7000" }

func (s *site) config(name string) cluster.Config {
	return cluster.Config{
		Name:     name,
		Dir:      s.path(name),
		Listen:   s.addrOf(name),
		Network:  s.network.Host(name),
		Failover: s.failover,
		Addons:   s.addons,
		Run:      s.run,
		Tune:     func(p *cluster.Parts) { p.Proxy, p.DNS, p.Pressure = nil, nil, nil },
	}
}

func (s *site) open(name, token string, join ...string) *cluster.Node {
	s.Helper()
	cfg := s.config(name)
	cfg.Token = token
	for _, other := range join {
		cfg.Join = append(cfg.Join, s.addrOf(other))
	}

	n, err := cluster.Open(cfg)
	s.check(err)
	s.nodes[name] = n

	s.check(n.WaitReady(s.ctx()))
	return n
}

// found opens n1 with a Secret, and lets further servers join.
func (s *site) found(others ...string) *cluster.Node {
	s.Helper()
	n1 := s.open("n1", cluster.NewCluster)
	for _, name := range others {
		s.open(name, s.token(n1, cluster.ServerRole), "n1")
	}

	s.putSecret(n1)
	time.Sleep(time.Second) // all servers receive it
	return n1
}

func (s *site) token(n *cluster.Node, role state.Role) string {
	s.Helper()
	token, err := n.Credentials.CreateToken(s.ctx(), cluster.TokenOptions{Role: role})
	s.check(err)
	return token
}

func (s *site) close(names ...string) {
	s.Helper()
	for _, name := range names {
		s.check(s.nodes[name].Close())
	}
}

const secretKey = "default/password"

func (s *site) putSecret(n *cluster.Node) {
	s.Helper()
	_, err := n.Secrets.Put(s.ctx(), secretKey, state.Secret{Data: map[string][]byte{"a": []byte("kept")}})
	s.check(err)
}

func (s *site) expectSecret(n *cluster.Node) {
	s.Helper()
	row, err := n.Secrets.Get(s.ctx(), secretKey)
	if err != nil || string(row.Value.Data["a"]) != "kept" {
		s.Fatalf("%s reads the Secret as %q, %v", n.Name(), row.Value.Data, err)
	}
}

func (s *site) backUp(n *cluster.Node) []byte {
	s.Helper()
	var saved bytes.Buffer
	_, err := n.Store.Backup(s.ctx(), &saved)
	s.check(err)
	return saved.Bytes()
}

func (s *site) keyOf(name string) []byte {
	s.Helper()
	key, err := os.ReadFile(s.path(name, "secrets.key"))
	s.check(err)
	return key
}

// expectNoChange fails if f changes anything in the directory of a closed node.
func (s *site) expectNoChange(name string, f func()) {
	s.Helper()
	before := s.readTree(name)
	f()
	if !maps.Equal(before, s.readTree(name)) {
		s.Errorf("the directory of %s has changed", name)
	}
}

func (s *site) readTree(name string) map[string]string {
	tree := map[string]string{}
	filepath.WalkDir(s.path(name), func(path string, _ fs.DirEntry, err error) error {
		if err == nil {
			content, _ := os.ReadFile(path) // a directory has none
			tree[strings.TrimPrefix(path, s.path(name))] = string(content)
		}
		return nil
	})
	return tree
}
