package scenarios

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// These tests follow docs/cluster/nodes.md. Change both together.

// tokenSite is machines with real directories, in virtual time.
type tokenSite struct {
	*simulation // without a LocalCluster
	dir         string
	network     *memnet.Net
	nodes       map[string]*cluster.Node
	opened      []io.Closer
}

func atTokenSite(t *testing.T, test func(*tokenSite)) {
	t.Helper()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		s := &tokenSite{
			simulation: &simulation{t: t, ctx: t.Context()},
			dir:        dir,
			network:    memnet.New(memnet.Config{}),
			nodes:      map[string]*cluster.Node{},
		}
		defer func() {
			s.closeAll()
			s.network.Close()
			time.Sleep(2 * time.Minute) // the timers of raft and memberlist run out
		}()

		test(s)
	})
}

// soon is the context of a call that needs no failover.
func (s *tokenSite) soon() context.Context { return s.limited(failover) }

func (s *tokenSite) limited(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(s.ctx, d)
	s.t.Cleanup(cancel)
	return ctx
}

func (s *tokenSite) addrsOf(names ...string) (addrs []string) {
	for _, name := range names {
		addrs = append(addrs, s.network.Host(name).Addr().String()+":7000")
	}
	return addrs
}

func (s *tokenSite) config(name, token string, join ...string) cluster.Config {
	cfg := cluster.Config{
		Name:     name,
		Dir:      filepath.Join(s.dir, name),
		Listen:   s.addrsOf(name)[0],
		Join:     s.addrsOf(join...),
		Token:    token,
		Network:  s.network.Host(name),
		Failover: failover,
		Tune:     func(p *cluster.Parts) { p.Proxy, p.DNS, p.Pressure = nil, nil, nil },
		Run: func(ctx context.Context, r cluster.Running) error {
			fmt.Fprint(r.Log, "on ", r.Status.Node)
			<-ctx.Done()
			return nil
		},
	}

	if os.Getenv("CLUSTERPARTS_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(s.t.Output(), nil)).With("at", name)
	}

	return cfg
}

func (s *tokenSite) start(cfg cluster.Config) *cluster.Node {
	s.t.Helper()
	n := must(cluster.Open(cfg))(s.t)
	s.nodes[cfg.Name], s.opened = n, append(s.opened, n)
	return n
}

func (s *tokenSite) open(name, token string, join ...string) *cluster.Node {
	s.t.Helper()
	n := s.start(s.config(name, token, join...))
	check(s.t, n.WaitReady(s.limited(4*failover)))
	return n
}

// reopen starts nodes together and without a token.
func (s *tokenSite) reopen(names ...string) {
	s.t.Helper()
	for _, name := range names {
		s.start(s.config(name, "", siteNodes...))
	}
	for _, name := range names {
		check(s.t, s.nodes[name].WaitReady(s.limited(4*failover)))
	}
}

func (s *tokenSite) close(names ...string) {
	for _, name := range names {
		check(s.t, s.nodes[name].Close())
	}
}

func (s *tokenSite) closeAll() {
	for _, c := range s.opened {
		c.Close()
	}
}

func (s *tokenSite) remove(elements ...string) {
	check(s.t, os.RemoveAll(filepath.Join(s.dir, filepath.Join(elements...))))
}

func (s *tokenSite) createToken(n *cluster.Node, opts cluster.TokenOptions) (token, id string) {
	s.t.Helper()
	token = must(n.Credentials.CreateToken(s.soon(), opts))(s.t)
	return token, state.TokenID(token)
}

// openThree returns the token that n2 and n3 have joined with, once all three vote.
func (s *tokenSite) openThree() string {
	s.t.Helper()
	n1 := s.start(s.config("n1", cluster.NewCluster))
	token, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole}) // without waiting for the node
	s.open("n2", token, "n1")
	s.open("n3", token+"\r\n", "n2")
	s.within(time.Minute, "three nodes vote", func() bool { return n1.Store.Stats().Voters == 3 })
	return token
}

func (s *tokenSite) openClient(token string, servers ...string) (*remote.Client, error) {
	c, err := remote.OpenWithToken(s.soon(),
		client.Config{Servers: s.addrsOf(servers...), Network: s.network.Host("outside")}, token)
	if err == nil {
		s.opened = append(s.opened, c)
	}
	return c, err
}

// expectLogsEverywhere makes a new connection from each node to each.
func (s *tokenSite) expectLogsEverywhere(names ...string) {
	s.t.Helper()
	s.rollOut(s.nodes[names[0]], "default/each", workload.Set{Kind: workload.DaemonSet})
	for _, name := range names {
		var got []string
		for _, pod := range must(s.nodes[name].Sets.Pods(s.soon(), "default/each"))(s.t) {
			if slices.Contains(names, pod.Status.Node) {
				log := must(s.nodes[name].Logs(s.soon(), pod.Key(), cluster.LogOptions{}))(s.t)
				got = append(got, string(must(io.ReadAll(log))(s.t)))
				log.Close()
			}
		}

		if len(got) != len(names) || slices.Contains(got, "") {
			s.t.Errorf("%s reads %q", name, got)
		}
	}
}

// impersonate copies what a node has on its disk, as one would who has taken its machine over. With another name it has
// a new key.
func (s *tokenSite) impersonate(node, name string) *tls.Config {
	// The files are named, since the node runs, and its temporary files come and go.
	files := []string{"authority.json"}
	if name == node {
		files = append(files, "node.key")
	}

	dir := s.t.TempDir()
	for _, file := range files {
		data, err := os.ReadFile(filepath.Join(s.dir, node, "credentials", file))
		if errors.Is(err, os.ErrNotExist) { // a server with Config.TLS has no key there
			continue
		}

		check(s.t, err)
		check(s.t, os.WriteFile(filepath.Join(dir, file), data, 0o600))
	}

	return must(credentials.Open(credentials.Config{Dir: dir, Node: name}))(s.t).TLS()
}

func (s *tokenSite) openStoreClient(secure *tls.Config, servers ...string) *client.Client {
	c := must(client.Open(client.Config{
		Servers: s.addrsOf(servers...),
		TLS:     secure,
		Network: s.network.Host("outside"),
	}))(s.t)
	s.opened = append(s.opened, c)
	return c
}

func (s *tokenSite) canWrite(c *client.Client) bool {
	_, err := c.Put(s.soon(), "/probe", nil)
	return err == nil
}

func (s *tokenSite) expectStop(n *cluster.Node, want ...error) {
	s.t.Helper()
	s.within(4*failover, n.Name()+" stops", func() bool { return n.Err() != nil })
	for _, err := range want {
		if !errors.Is(n.Err(), err) {
			s.t.Errorf("%s has stopped with %v; want %v", n.Name(), n.Err(), err)
		}
	}
}

func expectField(t *testing.T, err error, path string) {
	t.Helper()
	if fault, ok := errors.AsType[*clusterparts.FieldError](err); !ok || fault.Path != path {
		t.Errorf("%v; want an error for %s", err, path)
	}
}

func TestNodesJoinByTokenAndComeBackAfterTheirCertificatesEnd(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.openThree()
		s.expectLogsEverywhere(siteNodes...)
		if s.canWrite(s.openStoreClient(nil, siteNodes...)) {
			t.Error("a client without credentials can write")
		}

		if plain := s.start(s.config("n4", "", "n1")); plain.WaitReady(s.soon()) == nil {
			t.Error("a node without credentials has joined")
		}

		s.closeAll()
		time.Sleep(400 * 24 * time.Hour)
		s.reopen(siteNodes...)
		s.expectLogsEverywhere(siteNodes...)

		s.within(failover, "the long-expired token is dropped", func() bool {
			return len(must(s.nodes["n1"].Credentials.List(s.soon()))(t)) == 3
		})

		copied := s.impersonate("n3", "n3")
		check(t, s.nodes["n3"].Leave(s.limited(time.Minute)))
		synctest.Wait()
		if s.canWrite(s.openStoreClient(copied, "n1", "n2")) {
			t.Error("the key of a node that has left can write")
		}
		if _, err := os.Stat(filepath.Join(s.dir, "n3", "credentials")); err == nil {
			t.Error("a node that has left keeps the authority's key")
		}
	})
}

func TestANodeWaitsForItsServerAndSaysWhy(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token, _ := s.createToken(s.open("n1", cluster.NewCluster), cluster.TokenOptions{Role: cluster.ServerRole})
		s.open("stranger", cluster.NewCluster)
		s.close("n1")
		n2 := s.start(s.config("n2", token, "stranger", "n1", "n2"))

		err := n2.WaitReady(s.limited(time.Minute))
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "is not of the cluster") {
			t.Error(err)
		}

		s.open("n1", cluster.NewCluster)
		check(t, n2.WaitReady(s.limited(2*failover)))
	})
}

func TestTheAdviceForAnotherNodesDirectoryWorksAndRemovesNothing(t *testing.T) {
	scale.Gate(t)

	for _, role := range []state.Role{cluster.ServerRole, cluster.WorkerRole} {
		t.Run(string(role), func(t *testing.T) {
			atTokenSite(t, func(s *tokenSite) {
				token, _ := s.createToken(s.open("n1", cluster.NewCluster), cluster.TokenOptions{Role: role})
				s.open("n2", token, "n1")
				misplaced := s.config("n3", token, "n1")
				misplaced.Dir = filepath.Join(s.dir, "n2")

				if _, err := cluster.Open(misplaced); err == nil || strings.Contains(err.Error(), "remove") {
					s.t.Errorf("while the directory's node runs: %v", err)
				}

				s.close("n2")
				_, err := cluster.Open(misplaced)
				expectField(s.t, err, "Name")
				if text := fmt.Sprint(err); strings.Contains(text, "remove") || !strings.Contains(text, `"n2"`) {
					s.t.Errorf("after the directory's node has stopped: %v", err)
				}

				// The error offers these two ways.
				s.open("n2", "", "n1")
				s.open("n3", token, "n1")
			})
		})
	}
}

func TestBadTokensAreRefusedByName(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		n1, server := s.open("n1", cluster.NewCluster), cluster.TokenOptions{Role: cluster.ServerRole}
		good, _ := s.createToken(n1, server)
		foreign, _ := s.createToken(s.open("stranger", cluster.NewCluster), server)
		expired, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole, TTL: time.Second})
		named, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole, Name: "n9"})
		forClient, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ClientRole, Name: "ops"})
		revoked, id := s.createToken(n1, server)
		must(n1.Credentials.Revoke(s.soon(), id))(t)
		time.Sleep(time.Second)

		for token, want := range map[string]error{
			foreign: state.ErrOtherCluster,
			expired: state.ErrTokenExpired,
			revoked: state.ErrRevoked,
		} {
			s.expectStop(s.start(s.config("n2", token, "n1")), want)
		}

		expectField(t, s.start(s.config("n2", named, "n1")).WaitReady(s.soon()), "Name")
		<-s.nodes["n2"].Done()
		misnamed := s.config("n3", good, "n1")
		misnamed.Cluster = "another"
		expectField(t, s.start(misnamed).WaitReady(s.soon()), "Cluster")

		for _, c := range []struct {
			field  string
			change func(*cluster.Config)
		}{
			{"Token", func(c *cluster.Config) { c.Token = good[:len(good)-1] }},
			{"Token", func(c *cluster.Config) { c.Token = forClient }},
			{"Token", func(c *cluster.Config) { c.Token = strings.Replace(forClient, "client", "server", 1) }},
			{"Token", func(c *cluster.Config) { c.Token = cluster.NewCluster }},
			{"Token", func(c *cluster.Config) { c.TLS = s.impersonate("n1", "n4") }},
			{"Token", func(c *cluster.Config) { c.Run, c.Tune = nil, func(p *cluster.Parts) { p.Store = nil } }},
			{"Join", func(c *cluster.Config) { c.Join = nil }},
			{"BootstrapExpect", func(c *cluster.Config) { c.BootstrapExpect = 3 }},
		} {
			cfg := s.config("n4", good, "n1")
			c.change(&cfg)
			_, err := cluster.Open(cfg)
			expectField(t, err, c.field)
			if strings.Contains(fmt.Sprint(err), good[40:80]) {
				t.Errorf("the error quotes the token: %v", err)
			}
		}

		_, err := s.openClient(good, "n1")
		expectField(t, err, "token")
		for field, opts := range map[string]cluster.TokenOptions{
			"Role": {}, "Name": {Role: cluster.ClientRole}, "TTL": {Role: cluster.ServerRole, TTL: -time.Hour},
		} {
			_, err := n1.Credentials.CreateToken(s.soon(), opts)
			expectField(t, err, field)
		}

		_, err = n1.Credentials.CreateToken(s.soon(), cluster.TokenOptions{Role: cluster.ClientRole, Name: "n1"})
		expectField(t, err, "Name")
		if _, err := s.open("plain", "").Credentials.CreateToken(s.soon(), server); !errors.Is(err,
			state.ErrNoAuthority) {
			t.Errorf("without an authority: %v", err)
		}

		keys := slices.DeleteFunc(must(n1.Credentials.List(s.soon()))(t), func(c state.Credential) bool {
			return c.Token
		})

		if _, err := n1.Credentials.Revoke(s.soon(), keys[0].ID); len(keys) != 1 ||
			!errors.Is(err, state.ErrNodeInUse) {
			t.Errorf("the nodes' keys are %+v, and revoking the first gives %v", keys, err)
		}

		s.open("n2", good, "n1") // its refusals have left nothing in its way
	})
}

func TestForgetShutsANodeOutAtOnce(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token := s.openThree()
		stolen := s.impersonate("n3", "n3")

		connected := s.openStoreClient(stolen, "n1")
		if !s.canWrite(connected) {
			t.Fatal("the copy of a node's credentials is refused")
		}

		s.close("n3")
		n1 := s.nodes["n1"]
		s.within(2*failover, "n3 is down", func() bool { return !s.nodeStatus(n1, "n3").State.HasLease() })
		check(t, n1.Forget(s.limited(time.Minute), "n3"))
		synctest.Wait()
		if s.canWrite(connected) || s.canWrite(s.openStoreClient(stolen, "n1", "n2")) {
			t.Error("a forgotten node's key can write")
		}

		s.close("n1", "n2")
		s.reopen("n1", "n2")
		s.expectStop(s.start(s.config("n3", token, "n1")), raftstore.ErrRemoved, state.ErrRevoked)

		s.remove("n3", "store")
		s.remove("n3", "credentials")
		s.open("n3", token, "n1")
	})
}

func TestANewDiskRevokesTheKeyOfTheOld(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token := s.openThree()
		old := s.impersonate("n3", "n3")
		s.close("n3")
		s.remove("n3")
		n3 := s.open("n3", token, "n1")
		time.Sleep(time.Second)
		if s.canWrite(s.openStoreClient(old, siteNodes...)) {
			t.Error("the key on the old disk can write")
		}

		all := must(n3.Credentials.List(s.soon()))(t)
		key := all[len(all)-1]
		if key.ID != s.nodeStatus(n3, "n3").Credential || key.JoinedWith != state.TokenID(token) {
			t.Errorf("the newest credential is %+v", key)
		}

		s.close("n3")
		renamed := s.config("n4", token, "n1")
		renamed.Dir = n3.Config().Dir
		_, err := cluster.Open(renamed)
		expectField(t, err, "Name")
	})
}

func TestRotationRefusesTheOldAuthorityAndLosesNobody(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token := s.openThree()
		forClient, _ := s.createToken(s.nodes["n1"], cluster.TokenOptions{Role: cluster.ClientRole, Name: "ops"})
		ops := must(s.openClient(forClient, "n1"))(t)
		forged := s.impersonate("n3", "forged")

		connected := s.openStoreClient(forged, "n1")
		if !s.canWrite(connected) {
			t.Fatal("a certificate of the authority is refused")
		}

		if _, err := ops.Credentials.RotateAuthority(s.soon()); !errors.Is(err, state.ErrSecretLocked) {
			t.Errorf("on a client: %v", err)
		}

		term := s.nodes["n1"].Store.Stats().Term
		check(t, s.nodes["n1"].WaitRevision(s.soon(), must(s.nodes["n2"].Credentials.RotateAuthority(s.soon()))(t)))
		s.expectLogsEverywhere(siteNodes...)
		if s.canWrite(connected) || s.canWrite(s.openStoreClient(forged, siteNodes...)) {
			t.Error("a certificate of the old authority can write")
		}

		if now := s.nodes["n1"].Store.Stats().Term; now != term {
			t.Errorf("the rotation has caused an election: term %d, then %d", term, now)
		}

		pod := must(ops.Sets.Pods(s.soon(), "default/each"))(t)[0]
		must(ops.Logs(s.soon(), pod.Key(), cluster.LogOptions{}))(t).Close()

		s.close("n3") // it misses two, and is then needed for the majority
		for range 2 {
			must(s.nodes["n1"].Credentials.RotateAuthority(s.limited(time.Minute)))(t)
		}

		time.Sleep(time.Second)
		s.close("n2")
		time.Sleep(2 * failover)
		s.reopen("n3")
		s.reopen("n2")
		s.open("n4", token, "n3")
		s.expectLogsEverywhere("n1", "n2", "n3", "n4")
	})
}

func TestAClientIsShutOutWithItsToken(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		n1 := s.open("n1", cluster.NewCluster)
		short, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ClientRole, Name: "short", TTL: time.Minute})
		long, id := s.createToken(n1, cluster.TokenOptions{Role: cluster.ClientRole, Name: "long"})

		expiring, revoked := must(s.openClient(short, "n1"))(t), must(s.openClient(long, "n1"))(t)
		if !s.canWrite(expiring.Store) || !s.canWrite(revoked.Store) {
			t.Fatal("a client cannot write")
		}

		check(t, n1.WaitRevision(s.soon(), must(expiring.Credentials.Revoke(s.soon(), id))(t)))
		_, err := revoked.Store.Get(s.soon(), "/probe")
		if !strings.Contains(fmt.Sprint(err), state.ErrRevoked.Error()) {
			t.Errorf("after Revoke: %v", err)
		}

		time.Sleep(time.Minute)
		if _, err := expiring.Store.Get(s.soon(), "/probe"); !strings.Contains(fmt.Sprint(err),
			state.ErrTokenExpired.Error()) {
			t.Errorf("after its end: %v", err)
		}

		for token, want := range map[string]error{short: state.ErrTokenExpired, long: state.ErrRevoked} {
			if _, err := s.openClient(token, "n1"); !errors.Is(err, want) {
				t.Errorf("%v; want %v", err, want)
			}
		}
	})
}

func TestPermissionsHoldForTheNameInAClientsToken(t *testing.T) {
	atTokenSite(t, func(s *tokenSite) {
		cfg := s.config("n1", cluster.NewCluster)
		tune := cfg.Tune
		cfg.Tune = func(p *cluster.Parts) {
			tune(p)
			p.Store.Permissions = raftstore.Permissions{{Name: "n1", Write: []string{""}}, {
				Name:       "ci",
				Read:       []string{"/cluster/nodes/"},
				Write:      []string{"/probe", "/cluster/config/"},
				ClientOnly: true,
			}}
		}

		token, _ := s.createToken(s.start(cfg), cluster.TokenOptions{Role: cluster.ClientRole, Name: "ci"})
		ci := must(s.openClient(token, "n1"))(t)

		_, err := ci.Credentials.CreateToken(s.soon(), cluster.TokenOptions{Role: cluster.ServerRole})
		if !s.canWrite(ci.Store) || !errors.Is(err, raftstore.ErrDenied) {
			t.Errorf("making a token: %v", err)
		}

		for _, key := range []string{"default/first", "default/second"} { // which needs no key of workers
			must(ci.Secrets.Put(s.soon(), key, cluster.Secret{}))(t)
		}
	})
}

func (s *tokenSite) backUp() []byte {
	var backup bytes.Buffer
	must(s.nodes["n1"].Store.Backup(s.soon(), &backup))(s.t)
	return backup.Bytes()
}

func (s *tokenSite) restore(backup []byte) {
	store := raftstore.Config{Name: "n1", Cluster: "cluster", Dir: filepath.Join(s.dir, "n1", "store")}
	must(raftstore.Restore(store, bytes.NewReader(backup)))(s.t)
}

func TestTheAuthorityIsRestoredWithABackup(t *testing.T) {
	scale.Gate(t)

	for _, hasKey := range []bool{true, false} {
		atTokenSite(t, func(s *tokenSite) {
			token := s.openThree()
			backup, keyFile := s.backUp(), filepath.Join(s.dir, "n1", "secrets.key")
			var saved struct{ Seed []byte }
			check(t, json.Unmarshal(must(os.ReadFile(filepath.Join(s.dir, "n1", "credentials", "authority.json")))(t),
				&saved))

			for kv, err := range s.nodes["n1"].Store.Range(s.soon(), raftstore.Range{Prefix: "/"}) {
				check(t, err)
				if bytes.Contains(kv.Value, saved.Seed) ||
					bytes.Contains(kv.Value, []byte(base64.StdEncoding.EncodeToString(saved.Seed))) {
					t.Errorf("%s has the authority's key", kv.Key)
				}
			}

			key := must(os.ReadFile(filepath.Join(s.dir, "n3", "secrets.key")))(t)
			s.close(siteNodes...)
			s.remove("n1")
			s.remove("n2")
			s.remove("n3", "store")
			s.restore(backup)
			if hasKey {
				check(t, os.WriteFile(keyFile, key, 0o600))
			}

			expectField(t, s.start(s.config("n1", "", "n2", "n3")).WaitReady(s.limited(4*failover)), "Token")
			<-s.nodes["n1"].Done()
			n1 := s.open("n1", cluster.NewCluster, "n2", "n3")

			if hasKey {
				s.open("n2", token, "n1")
				s.reopen("n3")
				s.expectLogsEverywhere(siteNodes...)
				return
			}

			s.expectStop(s.start(s.config("n2", token, "n1")), state.ErrOtherCluster)
			s.within(failover, "the backup's credentials are revoked", func() bool {
				return len(slices.DeleteFunc(must(n1.Credentials.List(s.soon()))(t), func(c state.Credential) bool {
					return c.Revoked
				})) == 1
			})

			token, _ = s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole})
			s.open("n2", token, "n1")
		})
	}
}

func TestARestoreUndoesNeitherRevocationsNorRotations(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.openThree()
		n1 := s.nodes["n1"]
		token, id := s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole})
		backup, forged := s.backUp(), s.impersonate("n1", "forged")
		s.close("n1") // so only the others know
		must(s.nodes["n2"].Credentials.Revoke(s.limited(time.Minute), id))(t)
		must(s.nodes["n2"].Credentials.RotateAuthority(s.soon()))(t)
		time.Sleep(time.Second)
		s.close("n2", "n3")

		for _, name := range siteNodes {
			s.remove(name, "store")
		}

		s.restore(backup)
		s.reopen("n1")
		s.reopen("n2", "n3")
		s.expectStop(s.start(s.config("n4", token, "n1")), state.ErrRevoked)
		if s.canWrite(s.openStoreClient(forged, siteNodes...)) {
			t.Error("a certificate of the backup's authority can write")
		}

		must(s.nodes["n1"].Credentials.RotateAuthority(s.soon()))(t)
	})
}

func TestARestoreOnANewDiskTakesASurvivorsAuthority(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.openThree()
		backup := s.backUp()
		check(t, s.nodes["n1"].WaitRevision(s.soon(), must(s.nodes["n1"].Credentials.RotateAuthority(s.soon()))(t)))
		s.closeAll()
		s.remove("n1")
		s.remove("n2", "store")
		s.remove("n3", "store")
		s.restore(backup)
		s.copyAuthority("n2", "n1")
		s.reopen("n1")
		s.reopen("n2", "n3")
		s.expectLogsEverywhere(siteNodes...)
	})
}

func (s *tokenSite) copyAuthority(from, to string) {
	authority := must(os.ReadFile(filepath.Join(s.dir, from, "credentials", "authority.json")))(s.t)
	dir := filepath.Join(s.dir, to, "credentials")
	check(s.t, errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, "authority.json"), authority, 0o600)))
}

func TestAClusterWithoutTokensGetsAnAuthority(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.open("n1", "")
		s.reopen("n2", "n3")
		s.within(time.Minute, "three nodes vote", func() bool { return s.nodes["n1"].Store.Stats().Voters == 3 })
		s.close(siteNodes...)
		s.start(s.config("n1", cluster.NewCluster, siteNodes...))
		s.copyAuthority("n1", "n2")
		s.copyAuthority("n1", "n3")
		s.reopen("n2", "n3")
		check(t, s.nodes["n1"].WaitReady(s.limited(4*failover)))
		s.expectLogsEverywhere(siteNodes...)
		token, _ := s.createToken(s.nodes["n2"], cluster.TokenOptions{Role: cluster.ServerRole})
		s.open("n4", token, "n3")
		if s.canWrite(s.openStoreClient(nil, siteNodes...)) {
			t.Error("a client without credentials can write")
		}
	})
}

func TestLocalHasAnAuthorityOnRequest(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Token: cluster.NewCluster}}, func(s *simulation) {
		s.rollOut(s.Node("n1"), "default/web", webSet(3, "1"))
		if all := must(s.Node("n2").Credentials.List(s.ctx))(t); len(all) != 3 {
			t.Errorf("%+v", all)
		}
	})
}
