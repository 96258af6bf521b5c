package scenarios

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestProcessesOfOnePodOutliveTheNodeTogether(t *testing.T) {
	scale.Gate(t)

	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()

	c := must(cluster.Local(ctx, cluster.LocalConfig{
		Nodes: 1,
		Node:  cluster.Config{Run: cluster.Processes{}.Run, Failover: 5 * time.Minute},
	}))(t)
	defer func() { check(t, c.Close()) }()

	n := c.Node("n1")
	sh := func(script string) []string { return []string{"sh", "-c", script} }
	must(n.Secrets.Put(ctx, "default/db", cluster.Secret{Data: map[string][]byte{"PW": []byte(password)}}))(t)
	must(n.Pods.Put(ctx, "default/a", workload.Pod{
		Volumes: []workload.Volume{{Name: "tmp"}}, EnvFrom: []workload.EnvSource{{Secret: "db"}},
		Init:    []workload.Container{{Name: "init", Command: sh(`echo init >>$VOLUME_TMP/starts`)}},
		Command: sh(`echo run >>$VOLUME_TMP/starts; exec sleep 600`),
		Containers: []workload.Container{
			{Name: "second", Command: sh(`echo run >>$VOLUME_TMP/starts; exec sleep 600`)},
		},
	}))(t)

	expectState := func(when string) {
		t.Helper()
		for want := "init\nrun\nrun\nin\n" + password + "\n"; ; {
			var out strings.Builder
			err := n.Exec(ctx, "default/a", cluster.ExecOptions{
				Command: sh(`cat $VOLUME_TMP/starts -; echo "$PW"; exit 4`),
				Stdin:   strings.NewReader("in\n"),
				Stdout:  &out,
			})

			second := n.Exec(ctx, "default/a", cluster.ExecOptions{Container: "second", Command: sh(`test -z "$PW"`)})
			exit, _ := errors.AsType[*state.ExitError](err)
			if exit != nil && exit.Code == 4 && second == nil && out.String() == want {
				return
			}
			if strings.Count(out.String(), "\n") > 5 || !retry.Sleep(ctx, 20*time.Millisecond) {
				t.Fatalf("%s: %q, %v, %v", when, &out, err, second)
			}
		}
	}

	expectState("at first")
	check(t, n.Close())
	n = must(c.Start("n1"))(t)
	expectState("after a restart of the node")
}
