package scenarios

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (s *tokenSite) quorumOf(name string) raftstore.Quorum {
	s.t.Helper()
	return must(s.nodes[name].Store.CheckQuorum(s.limited(2 * failover)))(s.t)
}

func servePath(n *cluster.Node, path string) string {
	answer := httptest.NewRecorder()
	n.Handler().ServeHTTP(answer, httptest.NewRequest(http.MethodGet, path, nil))
	return answer.Body.String()
}

func TestServerWithANewDiskIsReadyOnlyWithItsVote(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token := s.openThree()
		for _, name := range []string{"n3", "n2", "n1"} {
			s.close(name)
			s.remove(name)
			s.open(name, token, siteNodes...)

			if q := s.quorumOf(name); len(q.Voters) != 3 || q.FailureTolerance() != 1 {
				t.Fatalf("%s is ready, and the quorum is %+v", name, q)
			}
		}
	})
}

func TestDeadVoterBesideAStandbyIsReported(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token := s.openThree()
		s.close("n3")
		n4 := s.open("n4", token, "n1")
		time.Sleep(2 * failover)

		metrics := servePath(n4, "/metrics")
		if advice := s.quorumOf("n4").Advice(); !strings.Contains(advice, "forget n3 so that n4") {
			t.Errorf("the advice is %q", advice)
		}
		if !strings.Contains(metrics, "\ncluster_store_failure_tolerance 0\n") {
			t.Errorf("the metrics promise too much:\n%s", metrics)
		}
		if page := servePath(n4, "/state.json"); !strings.Contains(page, "forget n3 so that n4") {
			t.Errorf("the dashboard gives no advice: %s", page)
		}

		check(t, n4.Forget(s.soon(), "n3"))
		s.within(failover, "n4 votes", func() bool { return n4.Store.Stats().FailureTolerance == 1 })
	})
}

func TestNewServerTakesAWorkersNameOnlyWithItsDirectoryOrItsToken(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		n1 := s.open("n1", cluster.NewCluster)
		forWorkers, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.WorkerRole})
		forServers, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole})
		for _, name := range []string{"n2", "n3"} {
			s.open(name, forWorkers, "n1")
			s.close(name)
		}
		time.Sleep(5 * failover)

		cfg := s.config("stranger", forServers, "n1")
		cfg.Name = "n2"
		stranger := must(cluster.Open(cfg))(t)
		s.opened = append(s.opened, stranger)
		expectField(t, stranger.WaitReady(s.limited(4*failover)), "Name")
		if peers := n1.Store.Peers(); len(peers) != 1 {
			t.Errorf("the refusal has left the peers %v", peers)
		}

		s.open("n2", forServers, "n1") // a promotion

		s.remove("n3")
		forName, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole, Name: "n3"})
		s.open("n3", forName, "n1")
	})
}

func TestNewServerDoesNotStartThePodOfASilentNamesake(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		n1 := s.open("n1", cluster.NewCluster)
		forAny, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole})
		s.open("n2", forAny, "n1")

		cfg, onOld := s.config("n3", forAny, "n1"), &containers{}
		cfg.Run = onOld.Run
		old := s.start(cfg)
		check(t, old.WaitReady(s.limited(4*failover)))

		_, _, err := n1.Apply(s.soon(), []byte(`{"apiVersion": "apps/v1", "kind": "StatefulSet",
			"metadata": {"name": "db"}, "spec": {"selector": {"matchLabels": {"app": "db"}}, "template": {
			"metadata": {"labels": {"app": "db"}}, "spec": {"nodeSelector": {"kubernetes.io/hostname": "n3"},
			"containers": [{"name": "db", "image": "db"}]}}}}`))
		check(t, err)
		s.within(failover, "the pod runs", func() bool { return s.pod(n1, databasePod).Status.Ready })

		s.network.Partition([]string{"n3"})
		time.Sleep(5 * failover)

		openNamesake := func(token string) error {
			cfg := s.config("namesake", token, "n1")
			cfg.Name = "n3"
			n := must(cluster.Open(cfg))(t)
			s.opened = append(s.opened, n)

			err := n.WaitReady(s.limited(4 * failover))
			if err != nil {
				n.Close()
			}
			return err
		}

		expectField(t, openNamesake(forAny), "Name")
		forName, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole, Name: "n3"})
		check(t, openNamesake(forName))

		s.network.Heal()
		s.expectStop(old, raftstore.ErrRemoved)
		<-old.Done()
		if alive, _ := onOld.counts(); alive > 0 {
			t.Error("the pod runs on, on the server that was replaced")
		}
	})
}

func TestCheckMajorityAnswersWithinFiveSeconds(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 3, Workers: 1}, func(s *simulation) {
		check(s.t, s.Node("w1").CheckMajority(s.ctx))

		server := s.Node("w1").Stats().Worker.Server
		s.Partition(server, "w1")
		for _, name := range []string{"w1", server} {
			began := time.Now()
			err := s.Node(name).CheckMajority(s.ctx)
			if !errors.As(err, new(*cluster.MajorityError)) || time.Since(began) > 5*time.Second {
				s.t.Errorf("%s returns %v after %v", name, err, time.Since(began))
			}
		}
	})
}

func TestSecondServerWithOneNameIsRefused(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token := s.openThree()
		cfg := s.config("twin", token, "n1")
		cfg.Name = "n2"

		twin := must(cluster.Open(cfg))(t)
		s.opened = append(s.opened, twin)

		err := twin.WaitReady(s.limited(4 * failover))
		if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || field.Path != "Name" {
			t.Fatalf("the twin ends with %v", err)
		}

		// The refusal stands while the real one is away.
		<-twin.Done()
		s.close("n2")
		time.Sleep(2 * failover)

		twin = must(cluster.Open(cfg))(t)
		s.opened = append(s.opened, twin)
		if err := twin.WaitReady(s.limited(4 * failover)); !errors.As(err, new(*clusterparts.FieldError)) {
			t.Fatalf("at its second start the twin ends with %v", err)
		}

		s.reopen("n2")
		s.within(2*failover, "all vote", func() bool { return s.nodes["n1"].Store.Stats().FailureTolerance == 1 })
	})
}

func TestServerThatIsRefusedGetsNoVote(t *testing.T) {
	atTokenSite(t, func(s *tokenSite) {
		n1 := s.open("n1", cluster.NewCluster)
		token, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole})

		cfg := s.config("n2", token, "n1")
		cfg.PodNetwork.Mode = cluster.Loopback
		if err := s.start(cfg).WaitReady(s.limited(4 * failover)); !errors.As(err, new(*clusterparts.FieldError)) {
			t.Fatalf("n2 ends with %v", err)
		}

		time.Sleep(2 * failover)
		must(n1.Store.Put(s.soon(), "/still", nil))(t)
	})
}

// operator maintains servers. It stops one only if the quorum says that one may fail, and tries all else at any moment.
type operator struct {
	*tokenSite
	random *rand.Rand
	token  string

	running map[string]bool // by name; false for a server that is stopped and has not been removed
	added   int
	written []string
	steps   []string
}

func (o *operator) pick(running bool) string {
	names := slices.Sorted(maps.Keys(o.running))
	names = slices.DeleteFunc(names, func(name string) bool { return o.running[name] != running })
	if len(names) == 0 {
		return ""
	}
	return names[o.random.IntN(len(names))]
}

func (o *operator) note(step string, name string) { o.steps = append(o.steps, step+" "+name) }

func (o *operator) fail(format string, args ...any) {
	o.t.Helper()
	o.t.Fatalf("%s\nafter %q", fmt.Sprintf(format, args...), o.steps)
}

// bringUp starts a server, and waits for it now and then.
func (o *operator) bringUp(name string) {
	n := o.start(o.config(name, o.token, slices.Sorted(maps.Keys(o.running))...))
	o.running[name] = true

	if o.random.IntN(3) > 0 {
		o.note("await", name)
		if err := n.WaitReady(o.limited(2 * time.Minute)); err != nil {
			o.fail("%v", err)
		}
	}
}

func (o *operator) stopOne() (name string) {
	quorum, err := o.nodes[o.pick(true)].Store.CheckQuorum(o.limited(2 * failover))
	if err != nil {
		o.fail("%v", err)
	}
	if quorum.FailureTolerance() == 0 {
		return ""
	}

	name = o.pick(true)
	o.note("stop", name)
	o.close(name)
	o.running[name] = false
	return name
}

func (o *operator) takeStep() {
	switch o.random.IntN(7) {
	case 0:
		o.stopOne()
	case 1:
		if name := o.stopOne(); name != "" {
			o.note("new disk", name)
			o.remove(name)
			o.bringUp(name)
		}
	case 2:
		if name := o.pick(false); name != "" {
			o.note("start", name)
			o.bringUp(name)
		}
	case 3:
		if len(o.running) < 6 {
			o.added++
			o.note("add", fmt.Sprint("m", o.added))
			o.bringUp(fmt.Sprint("m", o.added))
		}
	case 4:
		o.leaveOne()
	case 5:
		o.forgetOne()
	case 6:
		o.note("wait", "")
		time.Sleep(time.Duration(o.random.Int64N(int64(2 * failover))))
	}
}

func (o *operator) leaveOne() {
	name := o.pick(true)
	n := o.nodes[name]
	if !n.Stats().Ready || len(n.Store.Peers()) == 1 { // the last server would end the cluster
		return
	}

	o.note("leave", name)
	err := n.Leave(o.limited(2 * time.Minute))
	if err == nil {
		delete(o.running, name)
		return
	}

	role := must(cluster.DirRole(filepath.Join(o.dir, name)))(o.t)
	if !errors.Is(err, raftstore.ErrNoMajority) || n.Err() != nil || role != cluster.ServerRole {
		o.fail("Leave returns %v, and leaves the node with %v and the role %q", err, n.Err(), role)
	}
}

func (o *operator) forgetOne() {
	name, on := o.pick(o.random.IntN(4) == 0), o.nodes[o.pick(true)]
	if name == "" || !on.Stats().Ready || o.running[name] && !o.nodes[name].Stats().Ready {
		return
	}

	o.note("forget", name)
	err := on.Forget(o.limited(2*time.Minute), name)
	switch {
	case err == nil && o.running[name]:
		o.fail("the running server %s was forgotten", name)
	case err == nil:
		delete(o.running, name)
	case !errors.Is(err, cluster.ErrNodeInUse) && !errors.Is(err, raftstore.ErrNoMajority):
		o.fail("Forget returns %v", err)
	}
}

// expectWhole writes a key, and reads all that were written before.
func (o *operator) expectWhole() {
	name := o.pick(true)
	store, ctx := o.nodes[name].Store, o.limited(4*failover)

	key := fmt.Sprintf("/written/%03d", len(o.written))
	_, err := store.Put(ctx, key, nil)
	for errors.Is(err, raftstore.ErrUnknownOutcome) && ctx.Err() == nil {
		_, err = store.Put(ctx, key, nil)
	}
	if err != nil {
		o.fail("%s cannot write: %v; %s; the node has %v", name, err, store.Stats().Waiting, o.nodes[name].Err())
	}
	o.written = append(o.written, key)

	var stored []string
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: "/written/"}) {
		check(o.t, err)
		stored = append(stored, kv.Key)
	}

	if !slices.Equal(stored, o.written) {
		o.fail("%s has %q", name, stored)
	}
}

func TestNoMaintenanceLosesTheCluster(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, scale.ForRace(20, 10)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			atTokenSite(t, func(s *tokenSite) {
				o := &operator{
					tokenSite: s,
					random:    rand.New(rand.NewPCG(seed, 0)),
					token:     s.openThree(),
					running:   map[string]bool{"n1": true, "n2": true, "n3": true},
				}

				for range 20 {
					o.takeStep()
					o.expectWhole()
				}
			})
		})
	}
}
