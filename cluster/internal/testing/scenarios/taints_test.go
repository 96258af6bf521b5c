package scenarios

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestInitialTaintsDoNotComeBack(t *testing.T) {
	cfg := cluster.Config{InitialTaints: []scheduler.Taint{{Key: "agent-not-ready", Effect: scheduler.NoExecute}}}

	simulate(t, withWorkers(1, cluster.LocalConfig{Nodes: 1, Node: cfg}), func(s *simulation) {
		expectAfterRestart := func(name string, want int) {
			check(s.t, s.Node(name).Close())
			check(s.t, must(s.Start(name))(s.t).WaitReady(s.ctx))

			row := must(s.Node("n1").Nodes.Get(s.ctx, name))(s.t)
			if taints := row.Value.ForScheduler().Taints; len(taints) != want {
				s.t.Errorf("%s has the taints %v; want %d", name, taints, want)
			}
		}

		for _, name := range []string{"w1", "n1"} {
			expectAfterRestart(name, 1)
			must(s.Node("n1").Nodes.Update(s.ctx, name, func(i *cluster.NodeInfo) error {
				i.Taints = nil
				return nil
			}))(s.t)
			expectAfterRestart(name, 0)
		}
	})
}

func TestInitialTaintsAreValidated(t *testing.T) {
	for path, taints := range map[string][]scheduler.Taint{
		"InitialTaints[0]": {{Key: "a", Effect: "Sometimes"}},
		"InitialTaints":    make([]scheduler.Taint, 65),
	} {
		_, err := cluster.Open(cluster.Config{Name: "n1", Dir: t.TempDir(), InitialTaints: taints})
		expectFieldError(t, err, path)
	}
}
