package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"
)

const (
	// miniTask takes more than half a node, so each node gets one.
	miniTask    = `{"Name": %q, "Labels": {"app": "web"}, "CPU": 1200}`
	miniService = `{"metadata": {"name": %q}, "spec": {"clusterIP": %q, "selector": {"app": "web"},
	"ports": [{"port": 80}]}}`
	miniVIP = "10.96.0.80"
)

// measureMiniOutage counts from the first signal, since mini's tasks end with their node's process.
func measureMiniOutage(ctx context.Context, how outage) (avoidance, error) {
	return onSite(3, func(s *site) (avoidance, error) {
		if err := startMini(ctx, s); err != nil {
			return avoidance{}, err
		}

		web := webService{site: s, vip: miniVIP, dnsServer: "127.0.0.1:53"}
		if _, err := web.awaitPods(ctx); err != nil {
			return avoidance{}, err
		}

		leader, task, err := findMiniLeader(ctx, s)
		if err != nil {
			return avoidance{}, err
		}

		return web.timeAvoidance(ctx, leader, task, func() (time.Time, error) {
			began, _, err := leader.suffer(ctx, how)
			return began, err
		})
	})
}

func startMini(ctx context.Context, s *site) error {
	program, err := buildProgram(ctx, "../examples/mini")
	if err != nil {
		return err
	}

	seeds := strings.Join(addrsOf(s.machines, 7946), ",")
	for _, m := range s.machines {
		err := m.start(program, "node", "-name", m.Name, "-dir", m.dataDir(), "-secret-file", s.secretFile(),
			"-seeds", seeds)
		if err != nil {
			return err
		}
	}

	first := s.machines[0]
	for i := range s.machines {
		if _, err := first.control(ctx, "PUT", "/tasks", fmt.Sprintf(miniTask, fmt.Sprint("web-", i))); err != nil {
			return err
		}
	}

	_, err1 := first.control(ctx, "PUT", "/services", fmt.Sprintf(miniService, "web", miniVIP))
	_, err2 := first.control(ctx, "PUT", "/services", fmt.Sprintf(miniService, "all", "None"))
	return errors.Join(err1, err2)
}

// findMiniLeader returns the machine that runs the scheduler, and the address of its task.
func findMiniLeader(ctx context.Context, s *site) (*siteMachine, netip.Addr, error) {
	read := func(path string, result any) error {
		text, err := s.machines[0].control(ctx, "GET", path, "")
		if err != nil {
			return err
		}
		return json.Unmarshal([]byte(text), result)
	}

	var name string
	var tasks map[string]struct {
		Node string
		Addr netip.Addr
	}
	if err := errors.Join(read("/leader", &name), read("/tasks", &tasks)); err != nil {
		return nil, netip.Addr{}, err
	}

	for _, task := range tasks {
		if task.Node == name {
			leader, err := s.named(name)
			return leader, task.Addr, err
		}
	}

	return nil, netip.Addr{}, fmt.Errorf("the leader %q has no task", name)
}
