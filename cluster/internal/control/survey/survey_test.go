package survey

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

const interval = 10 * time.Second

type testServer struct {
	*Survey
	lead atomic.Int64 // of its wall clock
}

// startServers names them s0, s1 and so on. It returns between two rounds.
func startServers(t *testing.T, count int) (servers []*testServer) {
	network := memnet.New(memnet.Config{})
	t.Cleanup(func() { network.Close() })

	var all []Server
	for i := range count {
		name := fmt.Sprint("s", i)
		port, err := peer.Listen(network.Host(name), network.Host(name).Addr().String()+":7000", nil)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { port.Close() })

		s := new(testServer)
		s.Survey = New(Config{
			Peers:      &peer.Endpoint{Port: port, Node: name, DialTimeout: time.Second},
			Interval:   interval,
			Conditions: conditions.NewSet(conditions.Config{Changed: func() {}, Logger: slog.New(slog.DiscardHandler)}),
			Now:        func() time.Time { return time.Now().Add(time.Duration(s.lead.Load())) },
			Store:      func() (string, uint64) { return "ours", 0 },
			Servers:    func() []Server { return slices.Concat(all[:i], all[i+1:]) },
		})

		all = append(all, Server{Name: name, Addr: port.Addr()})
		servers = append(servers, s)
	}

	for _, s := range servers {
		go s.cfg.Peers.Serve(t.Context(), map[string]peer.Handler{Request: s.Accept})
		go s.Run(t.Context())
	}

	time.Sleep(interval * 3 / 2)
	return servers
}

func expectReason(t *testing.T, got, want string) {
	t.Helper()
	if !strings.Contains(got, want) || want == "" && got != "" {
		t.Errorf("the reason is %q; want %q", got, want)
	}
}

func (s *testServer) skew() string { return s.cfg.Conditions.Reasons()[state.ClockSkew] }

func TestOnlyTheWrongClockIsBlamed(t *testing.T) {
	for lead, want := range map[time.Duration]string{
		50 * time.Second:     "",
		3 * time.Minute:      "3 min ahead of that of s1, and differs from most",
		-2 * time.Hour:       "2 h behind that of s1",
		400 * 24 * time.Hour: "400 days ahead",
	} {
		synctest.Test(t, func(t *testing.T) {
			servers := startServers(t, 3)
			wrong := servers[0]

			wrong.lead.Store(int64(lead))
			for range calmIntervals + 1 {
				expectReason(t, wrong.JudgeWorker("right", time.Now()), "")
				time.Sleep(interval)

				expectReason(t, wrong.skew(), want)
				expectReason(t, servers[1].skew()+servers[2].skew(), "")
			}

			wrong.lead.Store(0)
			time.Sleep(interval)
			expectReason(t, wrong.skew(), "")
		})
	}
}

func TestWorkersDecideOnlyAmongFewServers(t *testing.T) {
	for count, want := range map[int]struct{ server, worker string }{
		1: {server: "60 min behind that of w1, and differs from most"},
		3: {worker: "60 min ahead of that of s0, and differs from most"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := startServers(t, count)[0]
			for _, worker := range []string{"w1", "w2", "w3", "w4"} {
				s.JudgeWorker(worker, time.Now().Add(time.Hour))
			}

			time.Sleep(interval)
			expectReason(t, s.skew(), want.server)
			expectReason(t, s.JudgeWorker("w1", time.Now().Add(time.Hour)), want.worker)

			time.Sleep(4 * interval) // the workers have gone
			expectReason(t, s.skew(), "")
		})
	}
}

func TestAClockIsReadThoughTheRequestIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := startServers(t, 2)
		servers[1].cfg.Peers.Port.Refuse(peer.Requests)

		cfg := servers[0].cfg
		cfg.AskTime = func(context.Context, string) (time.Time, error) { return time.Now().Add(2 * time.Hour), nil }
		s := New(cfg)

		s.noteAnswers(s.askServers(t.Context(), "ours"), "ours")
		expectReason(t, judgeClock(s.readOwnClock(), s.listWitnesses()), "2 h behind that of s1; check both")
	})
}

func TestACallersWordMakesNoTwin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := startServers(t, 2)

		cfg := servers[1].cfg
		cfg.Port = 7000
		if _, err := New(cfg).ask(t.Context(), cfg.Servers()[0], "another"); err != nil {
			t.Fatal(err)
		}

		time.Sleep(interval)
		expectReason(t, servers[0].cfg.Conditions.Reasons()[state.TwinCluster], "")
	})
}
