package loadbalancer_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func (l lab) putPorts(name string, ports ...uint16) {
	l.Helper()
	s := clusterparts.Service{Type: clusterparts.TypeLoadBalancer}
	for i, port := range ports {
		s.Ports = append(s.Ports, clusterparts.ServicePort{Name: string(rune('a' + i)), Port: port})
	}
	if _, err := l.Node("n1").Services.Put(l.Context(), "default/"+name, s); err != nil {
		l.Fatal(err)
	}
	time.Sleep(failover)
}

func (l lab) expectOnNodes(name string, nodes int, problem string) {
	l.Helper()
	status, _ := loadbalancer.Statuses(l.Node("n1").Store).Get(l.Context(), "default/"+name)
	row, _ := l.Node("n1").Services.Get(l.Context(), "default/"+name)

	// A node that stands by would answer ARP for the addresses in a status.
	s, addrs := status.Value, row.Value.LoadBalancerIPs
	if len(addrs) != nodes || !strings.Contains(s.Problem, problem) || len(s.Addrs) > 0 {
		l.Errorf("%s has %v and %+v; want %d addresses and %q", name, addrs, s, nodes, problem)
	}
}

func TestAnEditNeverTakesARefusedPort(t *testing.T) {
	scale.Gate(t)

	// The leader's plans take so long that an edit can come between a plan and its write.
	checkPort := func(_ context.Context, _ clusterparts.Protocol, port uint16) error {
		time.Sleep(failover + time.Second)
		if port == 22 {
			return errors.New("kept")
		}
		return nil
	}

	simulate(t, func(string) loadbalancer.Config {
		return loadbalancer.Config{OnNodes: true, CheckPort: checkPort}
	}, func(l lab) {
		time.Sleep(failover)
		l.putPorts("web", 80)
		l.putPorts("web", 80, 22)
		l.expectOnNodes("web", 0, "")

		l.putPorts("web", 80)
		l.expectOnNodes("web", 3, "")
		l.putPorts("web", 80, 22)
		l.expectOnNodes("web", 0, "")
	})
}

func TestAPortOfTheNodesBelongsToOneService(t *testing.T) {
	scale.Gate(t)

	var isBusy atomic.Bool
	checkPort := func(context.Context, clusterparts.Protocol, uint16) error {
		if isBusy.Load() {
			return errors.New("busy")
		}
		return nil
	}

	simulate(t, func(string) loadbalancer.Config {
		return loadbalancer.Config{OnNodes: true, CheckPort: checkPort}
	}, func(l lab) {
		l.putPorts("web", 80)
		l.putPorts("a", 81)
		l.expectOnNodes("a", 3, "")

		l.putPorts("a", 81, 80)
		l.putPorts("b", 81)
		l.expectOnNodes("web", 3, "")
		l.expectOnNodes("a", 0, "default/web uses it")
		l.expectOnNodes("b", 0, "default/a uses it")

		l.putPorts("a", l.Node("n1").Addr().Port())
		l.expectOnNodes("a", 0, "the cluster uses it")
		l.expectOnNodes("b", 3, "")
		l.putPorts("a", 30080)
		l.expectOnNodes("a", 0, "node ports")

		isBusy.Store(true)
		l.putPorts("a", 82)
		l.expectOnNodes("a", 0, "busy")
		l.expectOnNodes("web", 3, "")

		isBusy.Store(false)
		time.Sleep(11 * time.Second)
		l.expectOnNodes("a", 3, "")

		l.Partition("n3")
		time.Sleep(3 * failover)
		l.expectOnNodes("web", 2, "")
	})
}
