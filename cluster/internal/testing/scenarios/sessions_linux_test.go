package scenarios

import (
	"errors"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestSessionOfAProcessRunsCommandsAndRefusesTheRest(t *testing.T) {
	ctx := t.Context()
	cfg := cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: cluster.Processes{}.Run}}
	nodes := must(cluster.Local(ctx, cfg))(t)
	defer nodes.Close()

	n := nodes.Node("n1")
	pod := workload.Pod{Command: []string{"sleep", "3600"}, Env: map[string]string{"A": "pod", "B": "pod"}}
	must(n.Pods.Put(ctx, "default/p", pod))(t)
	must(n.Pods.Wait(ctx, "default/p"))(t)

	var out strings.Builder
	s := n.Session("default/p")
	command := session.Command{
		Args:    []string{"sh", "-c", `echo "$A $B $PWD" '$(A)'`},
		Env:     map[string]string{"B": "$(A)"},
		WorkDir: "/usr",
	}
	check(t, s.Run(ctx, command, session.Streams{Stdout: &out}))
	if out.String() != "pod $(A) /usr $(A)\n" {
		t.Errorf("the output is %q", &out)
	}

	command.User = "nobody"
	expectError(t, "another user", s.Run(ctx, command, session.Streams{}), errors.ErrUnsupported)
	expectError(t, "a file", s.ReadFile(ctx, "/etc/passwd", &out, session.ReadOptions{}), errors.ErrUnsupported)
}
