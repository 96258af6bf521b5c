package orchestrator

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// w1 gets only a claim, and w2 only a StatefulSet's pod. w3 gets a persistent volume from Go, and w4 nothing.
const dependentsOfWorkers = `
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      nodeSelector: {kubernetes.io/hostname: w2}
      containers: [{name: db, image: db}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  nodeSelector: {kubernetes.io/hostname: w1}
  containers: [{name: writer, image: writer, volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
`

// commandBench serves command lines on the server of a cluster in virtual time.
type commandBench struct {
	t     *testing.T
	node  *Node
	nodes *cluster.LocalCluster
}

func withDependentsOfWorkers(t *testing.T, test func(commandBench)) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Hour) // the timers of raft and memberlist run out

		idle := func(ctx context.Context, _ cluster.Running) error {
			<-ctx.Done()
			return nil
		}
		nodes, err := cluster.Local(t.Context(), cluster.LocalConfig{
			Nodes:    1,
			Workers:  4,
			InMemory: true,
			Node:     cluster.Config{Run: idle},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer nodes.Close()

		p, err := newProgram(Options{})
		if err != nil {
			t.Fatal(err)
		}

		n := &Node{Node: nodes.Node("n1"), program: p, settings: new(settings)}
		if _, _, err := n.Apply(t.Context(), []byte(dependentsOfWorkers)); err != nil {
			t.Fatal(err)
		}

		disk := workload.PersistentVolume{Node: "w3", Path: "/mnt/disk", Size: 1}
		if _, err := n.PersistentVolumes.Put(t.Context(), "disk", disk); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)

		test(commandBench{t, n, nodes})
	})
}

func (b commandBench) expect(line string, wantsFailure bool, wants ...string) {
	b.t.Helper()
	var said strings.Builder

	err := b.node.serveCommand(b.t.Context(), strings.Fields(line), strings.NewReader(""), &said)
	if err != nil {
		said.WriteString(err.Error())
	}

	lacksWords := slices.ContainsFunc(wants, func(want string) bool { return !strings.Contains(said.String(), want) })
	if (err != nil) != wantsFailure || lacksWords {
		b.t.Errorf("%q says %q, with the error %v; want %q", line, &said, err, wants)
	}
}

func (b commandBench) succeeds(line string, wants ...string) {
	b.t.Helper()
	b.expect(line, false, wants...)
}

func (b commandBench) fails(line string, wants ...string) {
	b.t.Helper()
	b.expect(line, true, wants...)
}

func (b commandBench) keyOf(node string) state.Credential {
	b.t.Helper()
	all, err := b.node.Credentials.List(b.t.Context())
	i := slices.IndexFunc(all, func(c state.Credential) bool { return c.Name == node && !c.Token })
	if i < 0 {
		b.t.Fatalf("%s has no key; the error is %v", node, err)
	}

	return all[i]
}

func TestRevokingAKeyLooksFirst(t *testing.T) {
	withDependentsOfWorkers(t, func(b commandBench) {
		b.fails("token revoke "+b.keyOf("n1").ID, "n1 is Up", `"orchestrator leave"`)
		b.succeeds("token revoke " + b.keyOf("w4").ID)

		for node, dependent := range map[string]string{"w1": "default/data", "w2": "default/db-0", "w3": "disk"} {
			id := b.keyOf(node).ID
			b.fails("token revoke "+id, node+" stays", dependent, "-force")
			if b.keyOf(node).Revoked {
				b.t.Errorf("the refusal has revoked the key of %s", node)
			}

			b.succeeds("token revoke -force " + id)
			if !b.keyOf(node).Revoked {
				b.t.Errorf("-force has not revoked the key of %s", node)
			}
			b.succeeds("token revoke " + id)
		}
	})
}

func TestForgettingARunningWorkerLooksFirst(t *testing.T) {
	scale.Gate(t)

	withDependentsOfWorkers(t, func(b commandBench) {
		b.fails("forget w1", "w1 stays", "default/data", `"orchestrator leave -move-data"`, "-force")
		b.fails("forget w2", "w2 stays", "default/db-0", "-force")
		b.fails("forget w3", "w3 stays", "disk", "-force")
		if b.keyOf("w1").Revoked {
			b.t.Error("the refusal has revoked the key")
		}

		b.succeeds("forget w4")
		b.succeeds("forget -force w3")

		// Nothing can move the data of a dead worker.
		b.nodes.Partition("w1")
		time.Sleep(time.Minute)
		b.succeeds("forget w1", "w1 still has the claims default/data")

		for _, command := range []string{"forget", "drain", "uncordon"} {
			b.fails(command+" w9", `node "w9": not found; "orchestrator status" lists`)
		}
	})
}

func TestStatusNamesTheNodesThatAreNotBackSinceARestore(t *testing.T) {
	withDependentsOfWorkers(t, func(b commandBench) {
		readRemarks := func() string {
			r := newStatusReport()
			if err := b.node.gatherNodes(b.t.Context(), r); err != nil {
				b.t.Fatal(err)
			}
			return strings.Join(r.remarks, "\n")
		}

		// These rows are as a restore leaves them. A worker that runs no pods has no files to wait for.
		for name, role := range map[string]string{
			"old-gateway": `"worker": true`,
			"old-server":  `"worker": false`,
			"old-worker":  `"worker": true, "runsPods": true`,
		} {
			row := `{"name": "` + name + `", "status": {"state": "Lost", "cluster": "former", ` + role + `}}`
			if _, err := b.node.Store.Put(b.t.Context(), schema.Nodes+name, []byte(row)); err != nil {
				b.t.Fatal(err)
			}
		}
		time.Sleep(time.Minute)
		expectWords(b.t, readRemarks(), ": old-server, old-worker. ", "no saved pod", `"orchestrator forget NODE"`)

		b.succeeds("forget old-server")
		b.succeeds("forget old-worker")
		if remarks := readRemarks(); remarks != "" {
			b.t.Errorf("with all nodes back or forgotten, status says %q", remarks)
		}
	})
}

func TestAdviceForKeptFilesNamesOnlyACommandThatTheProgramHas(t *testing.T) {
	loss := &cluster.LossError{Node: "w1", Claims: []string{"default/data"}, PodFiles: []string{"default/a"}}

	for want, commands := range map[string][]Command{
		"Copy the files that you need":      {{Name: "other"}},
		`Save those pods with "p sleep w1"`: {{Name: "other"}, {Name: "sleep", SavesPods: true}},
	} {
		p := &program{Options: Options{Name: "p", Commands: commands}}
		all := []string{p.adviseToLeave(loss), p.adviseOnLeave(&leaveFlags{}, loss), p.adviseOnForget(loss)}
		for _, advice := range all {
			if !strings.HasPrefix(advice, want) {
				t.Errorf("the advice is %q; want %q", advice, want)
			}
		}
	}
}
