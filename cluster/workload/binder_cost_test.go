package workload

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func TestDeletedClaimCostsNoMoreAmongManyPods(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		ctx := l.Context()
		pods, err := l.Pods.OpenCache(ctx)
		l.check(nil, err)
		defer pods.Close()

		putPod := func(name string, claims ...string) {
			pod := Pod{Namespace: "default", Name: name, Claims: claims, Status: PodStatus{Node: "n1"}}
			l.check(schema.Unchecked[Pod](l.store, schema.Pods).Put(ctx, pod.Key(), pod))
			l.check(nil, pods.WaitRevision(ctx, l.store.Revision()))
		}

		// The binder has no store, so it would panic if it took the claim from its pod.
		b := &binder{Env: &Env{Config: Config{PodCache: pods}}}
		measure := func() (bytes uint64) {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range 1000 {
				l.check(nil, b.finishDeletion(ctx, table.Row[Claim]{Key: "default/data"}))
			}
			runtime.ReadMemStats(&after)
			return after.TotalAlloc - before.TotalAlloc
		}

		putPod("user", "data")
		alone := measure()
		for i := range 100 {
			putPod(fmt.Sprint("other", i))
		}
		if crowded := measure(); crowded > 5*alone {
			l.Errorf("%d bytes are allocated with one pod, and %d with a hundred more", alone, crowded)
		}
	})
}
