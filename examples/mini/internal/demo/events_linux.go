package demo

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/box"
)

var taskNames = []string{"web-1", "web-2", "web-3", "client", "stranger"}

// A machine has room for three tasks, so two machines are needed, and are enough.
const (
	taskCPU         = 600
	tasksPerMachine = 3
)

// bootAll starts or restarts all machines, with n1 as their seed.
func (s *site) bootAll(context.Context) error {
	if err := s.switchAllOff(os.Kill); err != nil {
		return err
	}

	seed := s.lastAddr.Next()
	for _, name := range machineNames {
		if err := s.boot(name, seed); err != nil {
			return err
		}
	}
	return nil
}

func (s *site) createTasks(ctx context.Context) error {
	for _, name := range taskNames {
		app, _, _ := strings.Cut(name, "-")
		row := fmt.Sprintf(`{"Name": %q, "Labels": {"app": %q}, "CPU": %d}`, name, app, taskCPU)
		if err := s.anyMachine().put(ctx, "/tasks", row); err != nil {
			return err
		}
	}
	return nil
}

func (s *site) createService(ctx context.Context) error {
	return s.anyMachine().put(ctx, "/services",
		`{"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}}`)
}

func (s *site) createPolicy(ctx context.Context) error {
	return s.anyMachine().put(ctx, "/policies", `{"metadata": {"name": "web"}, "spec": {
		"podSelector": {"matchLabels": {"app": "web"}},
		"ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}]}}`)
}

func (s *site) killLeader(ctx context.Context) error {
	return repeatUntilNil(ctx, func(ctx context.Context) error {
		leader, err := s.findLeader(ctx)
		if err != nil {
			return err
		}
		return s.switchOff(leader, os.Kill)
	})
}

// restartAlone stops the nodes cleanly, since a node that is killed amid writes waits for a majority.
func (s *site) restartAlone(context.Context) error {
	first := slices.Sorted(maps.Keys(s.running))[0]

	// A graceful stop waits for members that are silent, so all must run, and none may be unplugged yet.
	for _, m := range s.running {
		m.stop(os.Interrupt)
	}
	if err := s.switchAllOff(os.Kill); err != nil {
		return err
	}
	return s.boot(first, s.lastAddr)
}

// renumberOne changes the address of n3, as a DHCP client would.
func (s *site) renumberOne(context.Context) error {
	m := s.running["n3"]
	if err := m.net.RemoveAddr(box.Interface, m.addr); err != nil {
		return err
	}

	m.addr = s.newAddr()
	return m.net.AddAddr(box.Interface, m.addr)
}

// replaceLost forgets the machine that is off, checks that its prefix is free, and boots it with an empty disk.
func (s *site) replaceLost(ctx context.Context) error {
	lost := machineNames[slices.IndexFunc(machineNames, func(name string) bool { return s.running[name] == nil })]

	m := s.anyMachine()
	err := repeatUntilNil(ctx, func(ctx context.Context) error {
		_, err := m.request(ctx, http.MethodPost, api+"/forget/"+lost, "")
		return err
	})
	if err != nil {
		return err
	}

	if err := repeatUntilNil(ctx, s.checkPrefixes); err != nil {
		return err
	}
	if err := os.RemoveAll(filepath.Join(s.dir, lost)); err != nil {
		return err
	}
	return s.boot(lost, m.addr.Addr())
}

// retireOne retires the machine of a task, and switches it off once its node has exited by itself.
func (s *site) retireOne(ctx context.Context) error {
	t, err := s.findTask(ctx, "web-1")
	if err != nil {
		return err
	}

	m := s.running[t.Node]
	if _, err := m.request(ctx, http.MethodPost, api+"/retire", ""); err != nil {
		return err
	}

	select {
	case err = <-m.exited:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		return fmt.Errorf("retiring %s: %w", t.Node, err)
	}

	if left, _ := s.findTask(ctx, "web-1"); left.Node == t.Node {
		return fmt.Errorf("%s has retired without a drain", t.Node)
	}
	return s.switchOff(t.Node, os.Kill)
}
