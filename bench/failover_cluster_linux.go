package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	failoverProgram = "./embedded/failover"

	siteServers, siteWorkers = 3, 2
	clusterPort              = 7000

	// restartDelay gives the other nodes time to suspect the one that restarts.
	restartDelay = 4 * time.Second
)

// siteCluster is a cluster of package cluster. The first machines of its site are the servers.
type siteCluster struct {
	webService
	servers, workers []*siteMachine
	responses        []string // of its pods
}

func onCluster[T any](ctx context.Context, measure func(*siteCluster) (T, error)) (T, error) {
	return onSite(siteServers+siteWorkers, func(s *site) (none T, _ error) {
		c := &siteCluster{
			webService: webService{site: s, dnsServer: "169.254.53.53:53"},
			servers:    s.machines[:siteServers],
			workers:    s.machines[siteServers:],
		}

		if err := c.start(ctx); err != nil {
			return none, err
		}
		return measure(c)
	})
}

func (c *siteCluster) start(ctx context.Context) error {
	if err := c.startNodes(ctx, c.servers, "server", c.site.secretFile()); err != nil {
		return err
	}

	token, err := c.servers[0].control(ctx, "POST", "/token", "")
	if err != nil {
		return err
	}
	if err := c.startNodes(ctx, c.workers, "worker", token); err != nil {
		return err
	}

	c.vip, err = c.servers[0].control(ctx, "POST", "/web", "")
	if err != nil {
		return err
	}

	c.responses, err = c.awaitPods(ctx)
	return err
}

func (c *siteCluster) startNodes(ctx context.Context, machines []*siteMachine, role, credential string) error {
	program, err := buildProgram(ctx, failoverProgram)
	if err != nil {
		return err
	}

	for _, m := range machines {
		command := []string{program, role, m.Name, m.dataDir(), credential, m.addrWith(clusterPort)}
		if err := m.start(append(command, addrsOf(c.servers, clusterPort)...)...); err != nil {
			return err
		}
	}

	for _, m := range machines {
		if _, err := m.control(ctx, "GET", "/ready", ""); err != nil {
			return err
		}
	}

	return nil
}

// findNode first makes one server the leader of both the store and the controllers.
func (c *siteCluster) findNode(ctx context.Context, role nodeRole) (*siteMachine, error) {
	var name string
	err := c.servers[0].await(ctx, "one leader", func(ctx context.Context) (errs error) {
		for _, m := range c.servers {
			var err error
			name, err = m.request(ctx, "POST", controlURL+"/leader", "")
			errs = errors.Join(errs, err)
		}
		return errs
	})
	if err != nil {
		return nil, err
	}

	leader, err := c.site.named(name)
	switch role {
	case followerRole:
		return c.site.allBut(leader)[0], err
	case workerRole:
		return c.workers[0], err
	default:
		return leader, err
	}
}

// findPod returns the address of a node's pod.
func (c *siteCluster) findPod(ctx context.Context, node *siteMachine) (netip.Addr, error) {
	addr, err := c.servers[0].control(ctx, "GET", "/pod/"+node.Name, "")
	if err != nil {
		return netip.Addr{}, err
	}
	return netip.ParseAddr(addr)
}

// measureClusterOutage counts from the loss of power, since a pod serves on after SIGTERM has ended its node's process.
func measureClusterOutage(ctx context.Context, role nodeRole, how outage) (avoidance, error) {
	return onCluster(ctx, func(c *siteCluster) (avoidance, error) {
		victim, err := c.findNode(ctx, role)
		if err != nil {
			return avoidance{}, err
		}
		pod, err := c.findPod(ctx, victim)
		if err != nil {
			return avoidance{}, err
		}

		return c.timeAvoidance(ctx, victim, pod, func() (time.Time, error) {
			_, ended, err := victim.suffer(ctx, how)
			return ended, err
		})
	})
}

func measureRestarts(ctx context.Context, how outage) (requestCount, error) {
	return onCluster(ctx, func(c *siteCluster) (total requestCount, _ error) {
		for _, role := range []nodeRole{leaderRole, followerRole, workerRole} {
			count, err := c.countRestart(ctx, role, how)
			if err != nil {
				return total, fmt.Errorf("restarting %s: %w", role, err)
			}
			total.sent += count.sent
			total.failed += count.failed
		}

		return total, nil
	})
}

// countRestart has clients of the VIP on all machines. Those of DNS leave out the one whose server restarts.
func (c *siteCluster) countRestart(ctx context.Context, role nodeRole, how outage) (count requestCount, _ error) {
	victim, err := c.findNode(ctx, role)
	if err != nil {
		return count, err
	}

	toVIP := c.streamToVIP(ctx, c.site.machines)
	toDNS := c.streamToDNS(ctx, c.site.allBut(victim), netip.Addr{})
	err = c.restart(ctx, victim, how)

	for _, t := range []tally{toVIP.stop(), toDNS.stop()} {
		count.sent += t.sent
		count.failed += t.failed
		if t.failed > 0 {
			log.Printf("%s of %s, %s: %d requests failed, the last %v", how, role, victim.Name, t.failed, t.lastError)
		}
	}

	return count, err
}

// restart returns once all machines lead clients to the same pods as before.
func (c *siteCluster) restart(ctx context.Context, m *siteMachine, how outage) error {
	if _, _, err := m.suffer(ctx, how); err != nil {
		return err
	}

	retry.Sleep(ctx, restartDelay) // if ctx has ended, the wait for the node fails
	if err := m.start(m.command...); err != nil {
		return err
	}
	if _, err := m.control(ctx, "GET", "/ready", ""); err != nil {
		return err
	}

	retry.Sleep(ctx, time.Second) // for the node to take over its pod and its rules
	responses, err := c.awaitPods(ctx)
	if err == nil && !slices.Equal(responses, c.responses) {
		return fmt.Errorf("the pods %q have become %q", c.responses, responses)
	}

	return err
}
