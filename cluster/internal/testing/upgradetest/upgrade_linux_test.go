package upgradetest

import (
	"slices"
	"strings"
	"testing"
)

var servers, workers = []string{"n1", "n2", "n3"}, []string{"w1", "w2"}

func TestAClusterWithTLSIsUpgradedAndTakesWorkers(t *testing.T) {
	s := newSite(t, 1)
	s.certifyServers()
	s.foundCluster("last-release")
	s.upgradeServers()
	s.addWorkers()
}

func TestAPlainClusterIsUpgradedGetsAnAuthorityAndTakesWorkers(t *testing.T) {
	s := newSite(t, 2)
	s.foundCluster("last-release")
	s.upgradeServers()

	// These are the steps of docs/cluster/nodes.md.
	s.killNodes(servers...)
	s.startNode("n1", "current", config{"Token": "new"})
	const file = "/credentials/authority.json"
	s.await("n1 has an authority", func() bool { return s.readFile("n1"+file) != "" })

	for _, name := range servers[1:] {
		s.writeFile(name+file, []byte(s.readFile("n1"+file)))
		s.startNode(name, "current", nil)
	}

	s.awaitReady(servers...)
	s.addWorkers()
}

func TestTheLastReleaseIsUpgradedNodeByNode(t *testing.T) {
	for _, nodes := range [][]string{slices.Concat(servers, workers), slices.Concat(workers, servers)} {
		t.Run(nodes[0]+" first", func(t *testing.T) {
			s := newSite(t, 3)
			s.runServersAndWorkers("last-release")

			for _, name := range nodes {
				s.upgradeNode(name)
				s.expectPods(15, nodes)
			}
			s.expectNothingLost()
		})
	}
}

func TestAnOlderReleaseIsUpgradedAllAtOnce(t *testing.T) {
	s := newSite(t, 4)
	s.runServersAndWorkers("v0.4.0")

	nodes := slices.Concat(servers, workers)
	s.expectPods(15, nodes)

	// Killed nodes leave their rows and leases in the store, which must not keep the new ones from starting.
	s.killNodes(nodes...)
	for _, name := range nodes {
		s.startNode(name, "current", nil)
	}

	s.awaitReady(nodes...)
	s.expectPods(15, nodes)
	s.expectNothingLost()
}

func (s *site) runServersAndWorkers(version string) {
	s.foundClusterWithTokens(version)
	s.await("three nodes vote", func() bool { return s.mustCall("n1", "voters") == "3" })
	s.startWorkers(version)
	s.mustCall("n1", "scale?15")
	s.startLoad()
}

func (s *site) foundClusterWithTokens(version string) {
	s.startNode("n1", version, config{"Token": "new", "Join": nil})
	s.awaitReady("n1")
	for _, name := range servers[1:] {
		s.startNode(name, version, config{"Token": s.mustCall("n1", "token?server")})
	}
	s.awaitReady(servers...)
}

func (s *site) foundCluster(version string) {
	for _, name := range servers {
		s.startNode(name, version, config{"BootstrapExpect": len(servers)})
	}
	s.awaitReady(servers...)
}

func (s *site) upgradeServers() {
	s.await("three nodes vote", func() bool { return s.mustCall("n1", "voters") == "3" })
	s.mustCall("n1", "scale?6")
	s.startLoad()

	for _, name := range servers {
		s.expectPods(6, servers)
		s.upgradeNode(name)
	}

	s.expectPods(6, servers)
}

func (s *site) upgradeNode(name string) {
	s.shutDownNode(name)
	s.awaitLoad()
	s.startNode(name, "current", nil)
	s.awaitReady(name)
}

func (s *site) startWorkers(version string) {
	token := s.mustCall("n2", "token?worker")
	for _, name := range workers {
		s.startNode(name, version, config{"Token": token})
	}
	s.awaitReady(workers...)
}

func (s *site) addWorkers() {
	s.startWorkers("current")
	s.mustCall("n3", "scale?15")
	s.expectPods(15, slices.Concat(servers, workers))
	s.expectNothingLost()
}

// expectPods checks that so many have ever started, some on each node, and that each of those processes answers through
// each node.
func (s *site) expectPods(count int, nodes []string) {
	s.t.Helper()
	s.awaitLoad()

	starts := slices.Collect(strings.Lines(s.readFile("starts")))
	for _, node := range nodes {
		if len(starts) != count || !slices.ContainsFunc(starts, func(line string) bool {
			return strings.HasPrefix(line, node+" ")
		}) {
			s.t.Fatalf("these pods have started: %q; want %d, some on %s", starts, count, node)
		}

		silent := slices.Clone(starts)
		s.await("all pods answer through "+node, func() bool {
			answer := s.mustCall(node, "request")
			silent = slices.DeleteFunc(silent, func(line string) bool { return line == answer })
			return len(silent) == 0
		})
	}
}
