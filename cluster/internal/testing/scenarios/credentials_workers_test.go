package scenarios

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// These tests follow docs/cluster/nodes.md. Change both together.

// joinSite is a tokenSite whose servers have either tokens or Config.TLS.
type joinSite struct {
	*tokenSite
	ca *certs.Authority // nil for tokens
}

func atTLSSite(t *testing.T, test func(*joinSite)) {
	atTokenSite(t, func(s *tokenSite) { test(&joinSite{s, must(certs.NewAuthority("test", 1000*24*time.Hour))(s.t)}) })
}

func withTokensAndTLS(t *testing.T, test func(*testing.T, *joinSite)) {
	t.Run("tokens", func(t *testing.T) { atTokenSite(t, func(s *tokenSite) { test(s.t, &joinSite{tokenSite: s}) }) })
	t.Run("TLS", func(t *testing.T) { atTLSSite(t, func(s *joinSite) { test(s.t, s) }) })
}

// startServer starts a cluster, or joins that of a running server.
func (s *joinSite) startServer(name string, join ...string) *cluster.Node {
	s.t.Helper()
	cfg := s.config(name, cluster.NewCluster, join...)
	if s.ca != nil {
		cert, key, err := s.ca.Issue(name, 999*24*time.Hour)
		check(s.t, err)
		cfg.Token = ""
		cfg.TLS = &tls.Config{
			Certificates: []tls.Certificate{must(tls.X509KeyPair(cert, key))(s.t)},
			RootCAs:      s.ca.Pool(),
		}
	} else if len(join) > 0 {
		cfg.Token, _ = s.createToken(s.nodes[join[0]], cluster.TokenOptions{Role: cluster.ServerRole})
	}

	return s.start(cfg)
}

func (s *joinSite) openServer(name string, join ...string) *cluster.Node {
	s.t.Helper()
	n := s.startServer(name, join...)
	check(s.t, n.WaitReady(s.limited(4*failover)))
	return n
}

func (s *joinSite) openVoters() *cluster.Node {
	s.t.Helper()
	n1 := s.openServer("n1")
	s.openServer("n2", "n1")
	s.openServer("n3", "n1")
	s.within(time.Minute, "three nodes vote", func() bool { return n1.Store.Stats().Voters == 3 })
	return n1
}

// workerToken is for any name if that is "".
func (s *joinSite) workerToken(name string) string {
	s.t.Helper()
	token, _ := s.createToken(s.nodes["n1"], cluster.TokenOptions{Role: cluster.WorkerRole, Name: name})
	return token
}

// refusalOf returns why a machine with an empty disk cannot join under a name.
func (s *joinSite) refusalOf(name, token string) error {
	s.t.Helper()
	cfg := s.config("spare", token, "n1")
	cfg.Name, cfg.Dir = name, s.t.TempDir()
	n := must(cluster.Open(cfg))(s.t)
	defer n.Close()
	return n.WaitReady(s.limited(4 * failover))
}

func (s *joinSite) expectIs(err, want error) {
	s.t.Helper()
	if !errors.Is(err, want) {
		s.t.Errorf("%v; want %v", err, want)
	}
}

// expectNewPodOn reads the pod's log through a server.
func (s *joinSite) expectNewPodOn(node, server string) {
	s.t.Helper()
	n := s.nodes[server]
	key, set := fmt.Sprint("default/at-", n.Store.Revision()), workload.Set{Replicas: 1}
	set.Pod.NodeSelector = clusterparts.Labels{clusterparts.LabelHostname: node}
	s.rollOut(n, key, set)
	log := must(n.Logs(s.soon(), must(n.Sets.Pods(s.soon(), key))(s.t)[0].Key(), cluster.LogOptions{}))(s.t)
	defer log.Close()

	if got := string(must(io.ReadAll(log))(s.t)); got != "on "+node {
		s.t.Errorf("the pod for %s says %q", node, got)
	}
}

func (s *joinSite) rotateOn(server string) {
	s.t.Helper()
	n := s.nodes[server]
	check(s.t, n.WaitRevision(s.limited(time.Minute), must(n.Credentials.RotateAuthority(s.limited(time.Minute)))(s.t)))
}

func TestServersWithTLSTakeWorkers(t *testing.T) {
	scale.Gate(t)

	atTLSSite(t, func(s *joinSite) {
		n1 := s.openVoters()
		_, err := n1.Credentials.RotateAuthority(s.soon())
		s.expectIs(err, state.ErrNoAuthority) // until somebody asks for workers
		token := s.workerToken("")

		for _, role := range []state.Role{cluster.ServerRole, cluster.ClientRole} {
			_, err := n1.Credentials.CreateToken(s.soon(), cluster.TokenOptions{Role: role, Name: "other"})
			s.expectIs(err, state.ErrNoAuthority)
		}

		s.open("w1", token, "n2")
		s.expectNewPodOn("w1", "n3")
		if s.canWrite(s.openStoreClient(s.impersonate("n1", "n1"), siteNodes...)) {
			t.Error("a certificate of the workers' authority can write")
		}

		// One server misses a rotation, and another comes after it. In the end they are the only ones.
		s.close("n3")
		s.rotateOn("n2")
		s.openServer("n3", "n1")
		must(n1.Secrets.Put(s.soon(), "default/s", state.Secret{}))(t)

		n4 := s.openServer("n4", "n1")
		s.within(failover, "n4 reads Secrets", func() bool {
			_, err := n4.Secrets.Get(s.soon(), "default/s")
			return err == nil
		})

		check(t, n1.Leave(s.limited(time.Minute)))
		check(t, s.nodes["n2"].Leave(s.limited(time.Minute)))
		s.open("w2", token, "n3")
		s.open("w3", token, "n4")
		s.rotateOn("n4")
		s.expectNewPodOn("w1", "n4")
	})
}

func TestWorkersStayWhenServersChangeBetweenTLSAndTokens(t *testing.T) {
	scale.Gate(t)

	atTLSSite(t, func(s *joinSite) {
		s.openVoters()
		s.open("w1", s.workerToken(""), "n1")
		s.close(siteNodes...)
		s.reopen(siteNodes...)
		s.expectNewPodOn("w1", "n2")
		forServer, _ := s.createToken(s.nodes["n1"], cluster.TokenOptions{Role: cluster.ServerRole})
		forClient, _ := s.createToken(s.nodes["n1"], cluster.TokenOptions{Role: cluster.ClientRole, Name: "ops"})

		s.close(siteNodes...)
		s.startServer("n2", "n1")
		s.startServer("n3", "n1")
		s.openServer("n1", "n2")
		s.expectNewPodOn("w1", "n1")
		expectField(t, s.refusalOf("n4", forServer), "Token")
		_, err := s.openClient(forClient, "n1")
		expectField(t, err, "Token")
	})
}

func TestAWorkerBecomesAServerAndAWorkerAgain(t *testing.T) {
	scale.Gate(t)

	withTokensAndTLS(t, func(t *testing.T, s *joinSite) {
		n1 := s.openServer("n1")
		check(t, s.open("w1", s.workerToken(""), "n1").Shutdown(s.soon()))
		if s.openServer("w1", "n1").IsWorker() || s.nodeStatus(n1, "w1").Worker {
			t.Fatal("it is still a worker")
		}

		s.expectNewPodOn("w1", "n1")
		s.rotateOn("w1")
		check(t, s.nodes["w1"].Demote(s.limited(time.Minute)))
		_, err := os.Stat(filepath.Join(s.dir, "w1", "credentials"))
		s.expectIs(err, os.ErrNotExist)
		expectField(t, s.refusalOf("w1", s.workerToken("")), "Name")
		s.rotateOn("n1")
		if len(trust.DecodeAuthority(must(n1.Store.Get(s.soon(), schema.Authority))(t).Value).Copies) != 1 {
			t.Error("the demoted server has a copy of the next authority")
		}

		s.open("w1", s.workerToken("w1"), "n1")
		s.expectNewPodOn("w1", "n1")
	})
}

func TestWorkersAreRefusedWhileAServerKnowsNone(t *testing.T) {
	scale.Gate(t)

	withTokensAndTLS(t, func(t *testing.T, s *joinSite) {
		n1 := s.openVoters()
		token := s.workerToken("")
		s.close("n3")

		// That is what an earlier version writes when it begins a session.
		must(table.New[state.NodeInfo](n1.Store, schema.Nodes).Update(s.soon(), "n3", func(i *state.NodeInfo) error {
			i.Status.Session++
			return nil
		}))(t)

		_, err := n1.Credentials.CreateToken(s.soon(), cluster.TokenOptions{Role: cluster.WorkerRole})
		for _, err := range []error{err, s.refusalOf("w1", token), s.nodes["n2"].Demote(s.soon())} {
			if !errors.Is(err, raftstore.ErrVersion) || !strings.Contains(err.Error(), "server n3") {
				t.Error(err)
			}
		}

		s.within(4*failover, "n3 is lost", func() bool { return s.nodeStatus(n1, "n3").State == cluster.Lost })
		s.open("w1", token, "n1")

		s.openServer("n4", "n1")
		must(n1.Store.Delete(s.soon(), schema.Servers+"n4"))(t) // it has never run this version
		s.expectIs(s.refusalOf("w2", token), raftstore.ErrVersion)
		check(t, s.nodes["n4"].Shutdown(s.soon()))
		s.openServer("n4", "n1")
		s.open("w2", token, "n1")
	})
}

func TestBadTokensOfWorkersAreRefusedByName(t *testing.T) {
	scale.Gate(t)

	withTokensAndTLS(t, func(t *testing.T, s *joinSite) {
		n1, worker := s.openServer("n1"), cluster.TokenOptions{Role: cluster.WorkerRole}
		good, revoked := s.workerToken(""), s.workerToken("")
		foreign, _ := s.createToken(s.openServer("stranger"), worker)
		expired, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.WorkerRole, TTL: time.Second})
		madeUp := trust.NewToken(trust.Worker, must(trust.ParseToken(good))(t).Authority).Encode()
		s.open("w0", revoked, "n1")
		must(n1.Credentials.Revoke(s.soon(), state.TokenID(revoked)))(t)
		time.Sleep(time.Second)

		for token, want := range map[string]error{
			foreign: state.ErrOtherCluster,
			expired: state.ErrTokenExpired,
			revoked: state.ErrRevoked,
			madeUp:  state.ErrUnknownCredential,
		} {
			s.expectStop(s.start(s.config("w1", token, "n1")), want)
		}

		_, err := cluster.Open(s.config("w1", good[:len(good)-1], "n1"))
		expectField(t, err, "Token")
		expectField(t, s.refusalOf("w1", s.workerToken("w9")), "Name")
		misnamed := s.config("w2", good, "n1")
		misnamed.Cluster = "another"
		expectField(t, s.start(misnamed).WaitReady(s.soon()), "Cluster")

		raised := must(trust.ParseToken(good))(t)
		raised.Role = trust.Server
		if s.ca == nil {
			s.expectIs(s.refusalOf("n2", raised.Encode()), state.ErrUnknownCredential)
		} else {
			expectField(t, s.refusalOf("n2", raised.Encode()), "Token")
		}

		_, err = s.open("plain", "").Credentials.CreateToken(s.soon(), worker)
		s.expectIs(err, state.ErrNoAuthority)
		s.open("w1", good, "stranger", "n1") // its refusals have left nothing in its way
		s.expectNewPodOn("w0", "n1")         // it outlasts its token
	})
}

func TestOnlyANamedTokenTakesAWorkersName(t *testing.T) {
	scale.Gate(t)

	withTokensAndTLS(t, func(t *testing.T, s *joinSite) {
		n1 := s.openServer("n1")
		token := s.workerToken("")
		s.open("w1", token, "n1")
		must(n1.Nodes.Put(s.soon(), "vault", cluster.NodeInfo{Labels: clusterparts.Labels{"trusted": "yes"}}))(t)
		for _, name := range []string{"n1", "w1", "vault"} {
			expectField(t, s.refusalOf(name, token), "Name")
		}
		expectField(t, s.refusalOf("n1", s.workerToken("n1")), "Name")
		s.open("vault", s.workerToken("vault"), "n1")

		s.close("w1")
		old := s.config("w1", token, "n1")
		check(t, os.Rename(old.Dir, old.Dir+".old"))
		old.Dir += ".old"
		s.open("w1", s.workerToken("w1"), "n1")
		s.expectStop(s.start(old), state.ErrRevoked)
		s.expectNewPodOn("w1", "n1")
	})
}

func TestATokenGivesItsWorkersLabelsAndTaints(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		const role = "node-role.kubernetes.io/edge" // a worker could not give itself that
		n1 := s.open("n1", cluster.NewCluster)

		given := cluster.NodeInfo{
			Labels: clusterparts.Labels{role: "yes"},
			Taints: []scheduler.Taint{{Key: "edge", Effect: "NoSchedule"}},
		}
		token, id := s.createToken(n1, cluster.TokenOptions{Role: cluster.WorkerRole, Node: &given})
		for _, name := range []string{"w1", "w2"} {
			s.open(name, token, "n1")
			row := must(n1.Nodes.Get(s.soon(), name))(t).Value
			isListed := slices.ContainsFunc(must(n1.Credentials.List(s.soon()))(t), func(c state.Credential) bool {
				return c.ID == row.Status.Credential && c.Name == name && c.Role == cluster.WorkerRole &&
					c.JoinedWith == id
			})
			if !isListed || row.Labels[role] != "yes" || !slices.Equal(row.Taints, given.Taints) {
				t.Errorf("listed: %v; %+v", isListed, row)
			}
		}

		must(n1.Nodes.Put(s.soon(), "w1", cluster.NodeInfo{}))(t)
		s.close("w1")
		s.open("w1", token, "n1")
		if row := must(n1.Nodes.Get(s.soon(), "w1"))(t).Value; len(row.Labels)+len(row.Taints) > 0 {
			t.Errorf("a restart brings back what the operator has taken: %+v", row)
		}

		for _, opts := range []cluster.TokenOptions{
			{Role: cluster.ServerRole, Node: &given},
			{Role: cluster.WorkerRole, Node: &cluster.NodeInfo{Cordoned: true}},
		} {
			_, err := n1.Credentials.CreateToken(s.soon(), opts)
			expectField(t, err, "Node")
		}
	})
}

func TestRevokeAndForgetShutARunningWorkerOut(t *testing.T) {
	scale.Gate(t)

	withTokensAndTLS(t, func(t *testing.T, s *joinSite) {
		n1 := s.openServer("n1")
		token, names := s.workerToken(""), []string{"revoked", "forgotten", "off"}
		for _, name := range names {
			s.open(name, token, "n1")
		}

		s.close("off")
		forgot, ctx := make(chan error, 1), s.limited(time.Minute)
		go func() { forgot <- n1.Forget(ctx, "forgotten") }()
		must(n1.Credentials.Revoke(s.soon(), s.nodeStatus(n1, "revoked").Credential))(t)
		s.within(100*time.Millisecond, "their connections end", func() bool { return n1.Stats().Workers == 0 })
		s.expectStop(s.nodes["revoked"], state.ErrRevoked, raftstore.ErrRemoved)
		s.expectStop(s.nodes["forgotten"], state.ErrRevoked, raftstore.ErrRemoved)
		check(t, <-forgot)
		check(t, n1.Forget(ctx, "off"))

		for _, name := range names {
			s.expectStop(s.start(s.config(name, token, "n1")), state.ErrRevoked, raftstore.ErrRemoved)
		}

		expectField(t, s.refusalOf("revoked", token), "Name")
		s.remove("forgotten", "worker")
		s.open("forgotten", token, "n1")
	})
}

func TestAWorkerComesBackAfterAYearAndRotations(t *testing.T) {
	scale.Gate(t)

	withTokensAndTLS(t, func(_ *testing.T, s *joinSite) {
		s.openServer("n1")
		token := s.workerToken("")
		s.open("w1", token, "n1")
		s.open("w2", token, "n1")
		s.closeAll()
		time.Sleep(400 * 24 * time.Hour)
		s.openServer("n1")

		for range 32 {
			s.rotateOn("n1")
		}

		s.open("w1", token, "n1")
		s.open("w2", "", "n1")
		s.expectNewPodOn("w1", "n1")
	})
}

func TestAWorkerRefusesTheAuthorityBeforeARotation(t *testing.T) {
	scale.Gate(t)

	withTokensAndTLS(t, func(t *testing.T, s *joinSite) {
		dir := s.openServer("n1").Config().Dir
		token := s.workerToken("")
		s.open("w1", token, "n1")
		s.close("n1")
		check(t, os.CopyFS(dir+".old", os.DirFS(dir)))
		s.openServer("n1")
		s.expectNewPodOn("w1", "n1")
		s.rotateOn("n1")
		s.close("w1", "n1")
		s.remove("n1")
		check(t, os.Rename(dir+".old", dir))
		s.openServer("n1")

		err := s.start(s.config("w1", token, "n1")).WaitReady(s.limited(2 * failover))
		if !strings.Contains(fmt.Sprint(err), state.ErrOtherCluster.Error()) {
			t.Error(err)
		}
	})
}

func TestWorkersAfterARestore(t *testing.T) {
	scale.Gate(t)

	withTokensAndTLS(t, func(t *testing.T, s *joinSite) {
		n1 := s.openServer("n1")
		token, withdrawn := s.workerToken(""), s.workerToken("")
		for _, name := range []string{"before", "revoked", "forgotten"} {
			s.open(name, token, "n1")
		}

		backup := s.backUp()
		s.open("after", token, "n1")
		s.open("revoked-after", token, "n1")
		s.open("later-token", s.workerToken(""), "n1")

		for _, id := range []string{
			s.nodeStatus(n1, "revoked").Credential, s.nodeStatus(n1, "revoked-after").Credential,
			state.TokenID(withdrawn),
		} {
			must(n1.Credentials.Revoke(s.soon(), id))(t)
		}

		check(t, n1.Forget(s.limited(time.Minute), "forgotten"))
		s.rotateOn("n1")
		s.close("n1")
		s.remove("n1", "store")
		s.restore(backup)

		shutOut := []string{"revoked", "revoked-after", "forgotten"}
		for _, name := range shutOut {
			s.start(s.config(name, token, "n1"))
		}

		s.openServer("n1")
		for _, name := range shutOut {
			s.expectStop(s.nodes[name], state.ErrRevoked)
		}

		s.expectIs(s.refusalOf("new", withdrawn), state.ErrRevoked)
		for _, name := range []string{"before", "after"} {
			s.expectStop(s.nodes[name], raftstore.ErrCluster)
			s.open(name, token, "n1")
			s.expectNewPodOn(name, "n1")
		}

		s.expectStop(s.nodes["later-token"], state.ErrUnknownCredential)
		s.open("later-token", s.workerToken(""), "n1")
		s.expectNewPodOn("later-token", "n1")
	})
}

func TestAServerThatRejoinsBringsBackAWorkersRevocation(t *testing.T) {
	scale.Gate(t)

	withTokensAndTLS(t, func(t *testing.T, s *joinSite) {
		s.openVoters()
		s.open("w1", s.workerToken(""), "n1")
		backup, n2 := s.backUp(), s.nodes["n2"]
		key := s.nodeStatus(n2, "w1").Credential
		s.close("n1") // so only the others know
		time.Sleep(failover)
		must(n2.Credentials.Revoke(s.soon(), key))(t)
		s.expectStop(s.nodes["w1"], state.ErrRevoked)
		s.closeAll()
		s.remove("n1", "store")
		s.remove("n2", "store")
		s.restore(backup)
		n1 := s.openServer("n1")
		w1 := s.open("w1", "", "n1")
		s.openServer("n2", "n1")
		_, err := n1.Store.Get(s.soon(), schema.WorkerKeys+"w1") // so it need not renew its lease to be found out
		s.expectIs(err, raftstore.ErrNotFound)
		s.expectStop(w1, state.ErrRevoked)
	})
}

func TestServersWithTLSRestoreTheAuthorityOfWorkers(t *testing.T) {
	scale.Gate(t)

	for _, left := range []string{"a key", "a server", "nothing"} {
		t.Run(left, func(t *testing.T) {
			atTLSSite(t, func(s *joinSite) {
				s.openServer("n1")
				s.openServer("n2", "n1")
				token := s.workerToken("")
				backup := s.backUp()
				s.closeAll()
				s.remove("n1")
				s.remove("n2", "store")
				s.restore(backup)
				if left == "a key" {
					check(t, os.Rename(filepath.Join(s.dir, "n2", "secrets.key"),
						filepath.Join(s.dir, "n1", "secrets.key")))
				}

				n1 := s.openServer("n1")
				time.Sleep(2 * failover)
				switch left {
				case "a server":
					s.openServer("n2", "n1")
				case "nothing":
					_, err := n1.Credentials.CreateToken(s.soon(), cluster.TokenOptions{Role: cluster.WorkerRole})
					s.expectIs(err, state.ErrSecretLocked)
					check(t, n1.Forget(s.limited(time.Minute), "n2"))
					old := token
					token = s.workerToken("")
					s.expectIs(s.refusalOf("w1", old), state.ErrOtherCluster)
					s.openServer("n2", "n1") // its authority must not replace the one in use
				}

				s.open("w1", token, "n1")
				s.expectNewPodOn("w1", "n1")
			})
		})
	}
}
