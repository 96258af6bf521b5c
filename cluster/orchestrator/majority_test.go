package orchestrator

import (
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// linesThatNeedAMajority returns a command line for each such built-in command that a node serves.
func linesThatNeedAMajority(n *Node) (lines []string) {
	for _, command := range n.program.builtinCommands() {
		if !command.needsMajority && command.Name != "status" || n.IsWorker() && !command.OnWorkers {
			continue
		}

		line := command.Name
		for argument := range strings.FieldsSeq(command.Arguments) {
			if !strings.HasPrefix(argument, "[") {
				line += " x"
			}
		}
		lines = append(lines, line)
	}

	return lines
}

func expectQuickFailures(t *testing.T, n *Node, want string) {
	lines := linesThatNeedAMajority(n)
	if !slices.Contains(lines, "leave") {
		t.Fatalf("the commands are only %q", lines)
	}

	var commands sync.WaitGroup
	for _, line := range lines {
		commands.Go(func() {
			began := time.Now()
			err := n.serveCommand(t.Context(), strings.Fields(line), strings.NewReader(""), io.Discard)
			if took := time.Since(began); err == nil || !strings.Contains(err.Error(), want) || took > 5*time.Second {
				t.Errorf("%q on %s ends after %v with %v", line, n.Name(), took, err)
			}
		})
	}

	commands.Wait()
}

// The other servers fall silent, as in a power cut. The commands come at that moment, and again much later.
func TestCommandsFailWithinFiveSecondsWithoutAMajority(t *testing.T) {
	scale.Gate(t)

	for _, survivor := range []string{"leader", "follower"} {
		t.Run(survivor, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				defer time.Sleep(time.Hour) // the timers of raft and memberlist run out

				nodes, err := cluster.Local(t.Context(), cluster.LocalConfig{
					Nodes:    3,
					InMemory: true,
					Node:     cluster.Config{Failover: 30 * time.Second},
				})
				if err != nil {
					t.Fatal(err)
				}
				defer nodes.Close()

				p, err := newProgram(Options{})
				if err != nil {
					t.Fatal(err)
				}

				all := nodes.Nodes()
				chosen := slices.IndexFunc(all, func(n *cluster.Node) bool {
					return (n.Store.Stats().Leader == n.Name()) == (survivor == "leader")
				})
				n := &Node{Node: all[chosen], program: p, settings: new(settings)}

				nodes.Partition(n.Name())
				expectQuickFailures(t, n, `"orchestrator recover"`)

				time.Sleep(5 * time.Minute)
				expectQuickFailures(t, n, `"orchestrator recover"`)
			})
		})
	}
}

func TestCommandsOnAWorkerFailWithinFiveSecondsWithoutAMajority(t *testing.T) {
	scale.Gate(t)

	for name, side := range map[string][]string{"with a server": {"n1", "w1"}, "alone": {"w1"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				defer time.Sleep(time.Hour) // the timers of raft and memberlist run out

				nodes, err := cluster.Local(t.Context(), cluster.LocalConfig{
					Workers:  1,
					InMemory: true,
					Node:     cluster.Config{Failover: 30 * time.Second},
				})
				if err != nil {
					t.Fatal(err)
				}
				defer nodes.Close()

				p, err := newProgram(Options{})
				if err != nil {
					t.Fatal(err)
				}
				n := &Node{Node: nodes.Node("w1"), program: p, settings: new(settings)}

				nodes.Partition(side...)
				began := time.Now()
				err = n.serveCommand(t.Context(), []string{"leave"}, strings.NewReader(""), io.Discard)
				if took := time.Since(began); err == nil || took > 5*time.Second || n.Stats().Draining {
					t.Errorf("leave ends after %v with %v", took, err)
				}

				time.Sleep(time.Minute)
				expectQuickFailures(t, n, "w1")
			})
		})
	}
}
