package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (s *story) stopLeader(ctx context.Context) error {
	s.startLoad(s.connectTimeout())
	if err := s.load.awaitSuccesses(ctx, 10); err != nil {
		return err
	}

	err := eventually(ctx, func() error {
		s.stopped = s.anyNode().Store.Stats().Leader
		if s.nodes[s.stopped] == nil {
			return raftstore.ErrNoLeader
		}
		return nil
	})
	if err != nil {
		return err
	}

	_, _, _ = s.load.resetCounts()
	from := time.Now()

	s.stoppedID = s.nodes[s.stopped].Store.Stats().ID
	if err := s.stopNode(ctx, s.stopped); err != nil {
		return err
	}

	n := s.anyNode()
	if _, err := putKey(ctx, n, "/story/leader", s.stopped); err != nil {
		return err
	}

	s.printf("%s is stopped; %s leads, and a write through %s is done after %.0f ms",
		s.stopped, n.Store.Stats().Leader, n.Name(), ms(time.Since(from)))
	return s.checkNoConnectFailed(ctx)
}

// stopNode shuts a node down gracefully.
func (s *story) stopNode(ctx context.Context, name string) error {
	n := s.nodes[name]
	delete(s.nodes, name)
	return n.Shutdown(ctx)
}

func (s *story) rejoinLeader(ctx context.Context) error {
	rev, err := putKey(ctx, s.anyNode(), "/story/missed", "while it was away")
	if err != nil {
		return err
	}

	from := time.Now()
	if err := s.startNode(s.stopped); err != nil {
		return err
	}

	n := s.nodes[s.stopped]
	if id := n.Store.Stats().ID; id != s.stoppedID {
		return fmt.Errorf("%s came back as %s, not as %s: it has lost its directory", s.stopped, id, s.stoppedID)
	}
	if err := awaitCatchUp(ctx, n, rev); err != nil {
		return err
	}

	s.printf("%s is back and has reached revision %d after %.0f ms", s.stopped, rev, ms(time.Since(from)))
	return s.checkNoConnectFailed(ctx)
}

// awaitCatchUp waits until a node that has started again is ready, and has reached a revision.
func awaitCatchUp(ctx context.Context, n *cluster.Node, rev raftstore.Revision) error {
	if err := n.WaitReady(ctx); err != nil {
		return err
	}
	if err := n.WaitRevision(ctx, rev); err != nil {
		return fmt.Errorf("waiting until %s has reached revision %d: %w", n.Name(), rev, err)
	}

	return nil
}

// restartNode restarts the client's own node, whose rules the kernel keeps meanwhile. In user space the proxy is
// part of the program, so there it is the turn of n4.
func (s *story) restartNode(ctx context.Context) error {
	name := clientNode
	if !s.kernel {
		name = "n4"
	}

	machine := s.testbed.machines[name]
	before, err := s.listRuleHandles(machine)
	if err != nil {
		return err
	}

	if err := s.stopNode(ctx, name); err != nil {
		return err
	}
	if err := s.load.awaitSuccesses(ctx, 20); err != nil {
		return err
	}
	if err := s.startNode(name); err != nil {
		return err
	}

	n := s.nodes[name]
	rev, err := putKey(ctx, n, "/story/restarted", name)
	if err != nil {
		return err
	}

	if err := awaitCatchUp(ctx, n, rev); err != nil {
		return err
	}

	after, err := s.listRuleHandles(machine)
	if err != nil {
		return err
	}
	if before != after {
		return fmt.Errorf("rules went and came back: before\n%s\nafter\n%s", before, after)
	}

	s.printf("%s is back at revision %d; %s", name, rev, describeKeptRules(before))
	return s.checkNoConnectFailed(ctx)
}

func (s *story) crashNode(ctx context.Context) error {
	s.stopLoad()
	s.startLoad(briefTimeout)

	victim := s.nodes["n4"]
	delete(s.nodes, "n4")
	from := time.Now()

	if err := victim.Close(); err != nil {
		return fmt.Errorf("closing n4: %w", err)
	}
	if err := s.testbed.machines["n4"].pullPlug(); err != nil {
		return fmt.Errorf("pulling the plug of n4: %w", err)
	}

	s.printf("n4 is gone, with its pods; it might only be slow, so the others wait for up to %v",
		victim.Config().Failover)
	err := s.awaitPods(ctx, func(pods map[string]workload.Pod) error {
		for name, p := range pods {
			if p.Status.Node == "n4" {
				return fmt.Errorf("%s is still on n4", name)
			}
		}
		s.printf("its pods run on n5 after %.0f ms", ms(time.Since(from)))
		return nil
	})

	if err != nil {
		return err
	}

	if err := s.awaitEndpointNames(ctx); err != nil {
		return err
	}
	if err := s.load.awaitSuccesses(ctx, 100); err != nil {
		return err
	}

	done, failed, _ := s.load.resetCounts()
	s.printf("of %d connects %d failed until then; now 100 in a row have succeeded", done, failed)

	answers := map[string]int{}
	return eventually(ctx, func() error {
		who, err := s.connectByName(ctx, "client")
		if err != nil {
			return err
		}
		answers[who]++
		if len(answers) < 3 {
			return fmt.Errorf("only %v answered", answers)
		}
		return nil
	})
}

func (s *story) closeCluster(context.Context) error {
	from := time.Now()
	if err := s.cleanUp(); err != nil {
		return err
	}

	took := time.Since(from)
	if left := s.before.describeLeaks(); left != "" {
		return errors.New("left behind: " + left)
	}

	checked := "no goroutine, no socket, no file, no rule"
	if !s.before.listsFiles() {
		checked = "no goroutine"
	}

	s.printf("closed in %.0f ms; %s is left", ms(took), checked)
	return nil
}
