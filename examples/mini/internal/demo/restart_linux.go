package demo

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// restartUnderLoad restarts the node of a task gracefully, while all machines call the service. No call may fail.
func (s *site) restartUnderLoad(ctx context.Context) error {
	t, err := s.findTask(ctx, "web-1")
	if err != nil {
		return err
	}

	url, err := s.routeToService(ctx)
	if err != nil {
		return err
	}

	load, endLoad := context.WithCancel(ctx)
	var callers errgroup.Group
	for name, m := range s.running {
		callers.Go(func() error { return m.keepCalling(load, name, url) })
	}

	err = s.restart(t.Node)
	if err == nil {
		err = repeatUntilNil(ctx, s.checkVoters)
	}
	if err == nil {
		err = repeatUntilNil(ctx, s.checkService)
	}

	endLoad()
	return errors.Join(err, callers.Wait())
}

// routeToService lets each machine call the service itself, and returns the service's URL.
func (s *site) routeToService(ctx context.Context) (string, error) {
	var services map[string]clusterparts.Service
	if err := s.anyMachine().get(ctx, "/services", &services); err != nil {
		return "", err
	}

	vip := services["default/web"].VIPs[0]
	url := fmt.Sprintf("http://%v/", vip)
	for _, m := range s.running {
		if err := m.net.AddRouteDev(netip.PrefixFrom(vip, vip.BitLen()), box.Interface); err != nil {
			return "", err
		}
		if err := repeatUntilNil(ctx, m.checkAllAnswer(url)); err != nil {
			return "", err
		}
	}
	return url, nil
}

// checkAllAnswer returns a check that the machine reaches each of the service's three tasks.
func (m *machine) checkAllAnswer(url string) func(context.Context) error {
	return func(ctx context.Context) error {
		answers := map[string]int{}
		for range 20 {
			name, err := m.request(ctx, http.MethodGet, url, "")
			if err != nil {
				return err
			}
			answers[string(name)]++
		}

		if len(answers) != 3 {
			return fmt.Errorf("the answers came from %v", answers)
		}
		return nil
	}
}

// keepCalling returns at the first call that fails, or when ctx ends.
func (m *machine) keepCalling(ctx context.Context, name, url string) error {
	for retry.Sleep(ctx, 5*time.Millisecond) {
		if _, err := m.request(context.WithoutCancel(ctx), http.MethodGet, url, ""); err != nil {
			return fmt.Errorf("%s has lost a request: %w", name, err)
		}
	}
	return nil
}

// restart stops a node gracefully and starts it again. Its machine stays on.
func (s *site) restart(name string) error {
	m := s.running[name]
	m.stop(os.Interrupt)
	delete(s.running, name)
	return s.startNode(name, m.net, m.addr, s.anyMachine().addr.Addr())
}
