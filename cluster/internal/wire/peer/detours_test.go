package peer

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
)

// threeServers are n1, n2 and n3. Their request "who" returns the name of the caller.
type threeServers struct {
	t                 *testing.T
	network           *memnet.Net
	endpoints         map[string]*Endpoint
	requests, detours atomic.Int32
}

// withThreeServers lets the server named earlier know nothing of detours, as in an earlier release.
func withThreeServers(t *testing.T, earlier string, test func(*threeServers)) {
	synctest.Test(t, func(t *testing.T) {
		s := &threeServers{t: t, network: memnet.New(memnet.Config{}), endpoints: map[string]*Endpoint{}}
		defer s.network.Close()

		detours := &Detours{Delay: time.Second}
		for _, name := range []string{"n1", "n2", "n3"} {
			host := s.network.Host(name)
			port, err := Listen(host, netip.AddrPortFrom(host.Addr(), 7000).String(), nil)
			if err != nil {
				t.Fatal(err)
			}
			defer port.Close()

			e := &Endpoint{Port: port, Cluster: "c", Node: name, DialTimeout: 9 * time.Second}
			handlers := map[string]Handler{"who": s.acceptWho}
			if name != earlier {
				e.Detours = detours
				handlers[DetourRequest] = s.countDetours(e)
			}

			s.endpoints[name] = e
			detours.SetServer(name, port.Addr())
			go e.Serve(t.Context(), handlers)
		}

		test(s)
	})
}

func (s *threeServers) countDetours(e *Endpoint) Handler {
	return func(from string, args json.RawMessage) (func(context.Context, *Conn) error, error) {
		s.detours.Add(1)
		return e.AcceptDetour(from, args)
	}
}

func (s *threeServers) acceptWho(from string, _ json.RawMessage) (func(context.Context, *Conn) error, error) {
	s.requests.Add(1)
	return func(_ context.Context, c *Conn) error { return c.SendLine(from) }, nil
}

// askWho sends that request from n1 to n2.
func (s *threeServers) askWho() (answer string, _ error) {
	c, err := s.endpoints["n1"].Dial(s.t.Context(), "n2", s.endpoints["n2"].Port.Addr(), "who", true)
	if err != nil {
		return "", err
	}
	defer c.Close()

	err = c.ReceiveLine(&answer)
	return answer, err
}

func TestRequestTakesADetourOnlyWhileItsLinkIsBroken(t *testing.T) {
	withThreeServers(t, "n2", func(s *threeServers) {
		for _, step := range []struct {
			change            func()
			requests, detours int32
		}{
			{func() {}, 1, 0},
			{func() { s.network.Cut("n1", "n2") }, 2, 1},
			{s.network.Heal, 3, 1},
		} {
			step.change()
			if caller, err := s.askWho(); caller != "n1" || err != nil {
				s.t.Errorf("the caller is %q: %v", caller, err)
			}

			time.Sleep(time.Minute)
			if s.requests.Load() != step.requests || s.detours.Load() != step.detours {
				s.t.Errorf("%d requests and %d detours; want %+v", s.requests.Load(), s.detours.Load(), step)
			}
		}
	})
}

func TestEarlierReleaseInBetweenDelaysNoDirectRequest(t *testing.T) {
	withThreeServers(t, "n3", func(s *threeServers) {
		s.network.SetLink("n1", "n2", memnet.Link{Latency: 2 * time.Second})
		if _, err := s.askWho(); err != nil || s.requests.Load() != 1 {
			s.t.Errorf("%d requests: %v", s.requests.Load(), err)
		}
	})
}

func TestClosedPortFailsAtOnceWithItsOwnError(t *testing.T) {
	withThreeServers(t, "", func(s *threeServers) {
		s.endpoints["n2"].Port.Close()
		began := time.Now()
		_, err := s.askWho()
		if took := time.Since(began); !errors.Is(err, syscall.ECONNREFUSED) || took >= time.Second {
			s.t.Errorf("after %v: %v", took, err)
		}
	})
}

func TestDetourLeadsOnlyToServers(t *testing.T) {
	withThreeServers(t, "", func(s *threeServers) {
		s.endpoints["n3"].Detours.RemoveServer("n2")
		for _, to := range []any{"n2", s.endpoints["n2"].Port.Addr().String(), 1} {
			c, err := s.endpoints["n1"].Dial(s.t.Context(), "n3", s.endpoints["n3"].Port.Addr(), DetourRequest, to)
			if err == nil {
				c.Close()
				s.t.Errorf("n3 accepts a detour to %v", to)
			}
		}
	})
}
