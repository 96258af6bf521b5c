package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// admitPods admits the pods whose images come from one registry, and gives each of them a variable.
func admitPods(ctx context.Context, env *workload.Env) error {
	for ev, err := range env.PodCache.Watch(ctx) {
		if err != nil {
			return err
		}
		if ev.Op != clusterparts.Put || !ev.Value.AwaitsAdmission() {
			continue
		}

		_, err := env.Store.Update(ctx, func(tx *raftstore.Tx) error {
			row, err := env.Pods.GetTx(tx, ev.Key)
			if err != nil {
				return err
			}
			return judgePod(tx, env.Pods, row)
		}, env.Fenced())

		if err != nil && !errors.Is(err, raftstore.ErrNotFound) && !errors.Is(err, raftstore.ErrConflict) {
			return err
		}
	}

	return nil
}

func judgePod(tx *raftstore.Tx, pods *workload.Pods, row table.Row[workload.Pod]) error {
	if !strings.HasPrefix(row.Value.Image, "registry.example/") {
		return pods.RefuseTx(tx, row.Key, row.Revision, "its image is from another registry")
	}

	row.Value.Env = map[string]string{"REGION": "north"}
	return pods.AdmitTx(tx, row)
}

// A program without the API server admits the pods of its sets itself.
func Example_admission() {
	ctx := context.Background()
	local, err := cluster.Local(ctx, cluster.LocalConfig{Nodes: 1, InMemory: true, Node: cluster.Config{
		Controllers: []workload.Controller{workload.ControllerFunc(admitPods)},
		Run:         func(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil },
		Probe:       func(context.Context, cluster.Running) error { return nil },
	}})
	if err != nil {
		log.Fatal(err)
	}
	defer local.Close()

	sets := local.Nodes()[0].Sets
	set := workload.Set{Replicas: 1, AdmitPods: true, Pod: workload.Pod{Image: "registry.example/web"}}
	if _, err := sets.Put(ctx, "default/web", set); err != nil {
		log.Panic(err)
	}
	if _, err := sets.Wait(ctx, "default/web"); err != nil {
		log.Panic(err)
	}

	pods, err := sets.Pods(ctx, "default/web")
	fmt.Println(pods[0].Env["REGION"], err)
	// Output: north <nil>
}
