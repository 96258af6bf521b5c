package demo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// task is the part of mini's row that the checks read.
type task struct {
	Node string
	Addr netip.Addr
}

func (s *site) checkEverything(ctx context.Context) error {
	if err := s.checkVoters(ctx); err != nil {
		return err
	}
	if err := s.checkTasks(ctx); err != nil {
		return err
	}
	return s.checkPolicy(ctx)
}

func (s *site) checkVoters(ctx context.Context) error {
	if _, err := s.findLeader(ctx); err != nil {
		return err
	}

	for name, m := range s.running {
		var stats raftstore.Stats
		if err := m.get(ctx, "/store", &stats); err != nil {
			return err
		}
		if stats.HealthyVoters != len(s.running) {
			return fmt.Errorf("%s sees %d healthy voters", name, stats.HealthyVoters)
		}
	}
	return nil
}

// findLeader asks each machine, which can answer only while it reaches a majority.
func (s *site) findLeader(ctx context.Context) (leader string, err error) {
	for name, m := range s.running {
		if err := m.get(ctx, "/leader", &leader); err != nil {
			return "", err
		}
		if s.running[leader] == nil {
			return "", fmt.Errorf("%s takes %q for the leader", name, leader)
		}
	}
	return leader, nil
}

// findTask fails unless the task has an address on a running machine.
func (s *site) findTask(ctx context.Context, name string) (task, error) {
	var tasks map[string]task
	if err := s.anyMachine().get(ctx, "/tasks", &tasks); err != nil {
		return task{}, err
	}

	t := tasks["default/"+name]
	if s.running[t.Node] == nil || !t.Addr.IsValid() {
		return task{}, fmt.Errorf("%s does not run; its node is %q", name, t.Node)
	}
	return t, nil
}

func (s *site) checkTasks(ctx context.Context) error {
	load := map[string]int{}
	for _, name := range taskNames {
		t, err := s.findTask(ctx, name)
		if err != nil {
			return err
		}

		load[t.Node]++
		if load[t.Node] > tasksPerMachine {
			return fmt.Errorf("%s has more tasks than fit", t.Node)
		}
	}
	return nil
}

// checkPrefixes fails if a machine that does not run has a pod network.
func (s *site) checkPrefixes(ctx context.Context) error {
	var claims map[string]struct{ Owner string }
	if err := s.anyMachine().get(ctx, "/prefixes", &claims); err != nil {
		return err
	}

	for prefix, claim := range claims {
		if s.running[claim.Owner] == nil {
			return fmt.Errorf("%s still has %s", claim.Owner, prefix)
		}
	}
	return nil
}

// askWeb makes a task look up the service and call it, and returns the name of the task that has answered.
func (s *site) askWeb(ctx context.Context, from string) (string, error) {
	t, err := s.findTask(ctx, from)
	if err != nil {
		return "", err
	}

	answer, err := s.running[t.Node].request(ctx, http.MethodGet, fmt.Sprintf("http://%v/ask/web", t.Addr), "")
	return string(answer), err
}

func (s *site) checkService(ctx context.Context) error {
	answers := map[string]int{}
	for range 20 {
		name, err := s.askWeb(ctx, "client")
		if err != nil {
			return err
		}
		answers[name]++
	}

	if len(answers) != 3 || answers["client"]+answers["stranger"] > 0 {
		return fmt.Errorf("the answers came from %v", answers)
	}
	return nil
}

func (s *site) checkStrangerGetsIn(ctx context.Context) error {
	_, err := s.askWeb(ctx, "stranger")
	return err
}

// checkPolicy tries the client first, since the stranger's failure proves nothing while the service is down.
func (s *site) checkPolicy(ctx context.Context) error {
	if err := s.checkService(ctx); err != nil {
		return err
	}

	switch name, err := s.askWeb(ctx, "stranger"); {
	case err == nil:
		return fmt.Errorf("the stranger has reached %s", name)
	case errors.Is(err, errNoAnswer):
		return nil
	default:
		return err
	}
}

func (s *site) checkNameWithoutMajority(ctx context.Context) error {
	m := s.anyMachine()
	var services map[string]clusterparts.Service
	if err := m.get(ctx, "/services", &services); err != nil {
		return err
	}

	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return m.net.DialContext(ctx, network, "127.0.0.1:53")
	}}
	addrs, err := resolver.LookupNetIP(ctx, "ip4", "web.default.svc.cluster.local.")
	if err != nil {
		return err
	}

	if want := services["default/web"].VIPs; !slices.Equal(addrs, want) {
		return fmt.Errorf("the name leads to %v, and the service has %v", addrs, want)
	}
	return nil
}
