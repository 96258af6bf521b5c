package poddisk

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestLimitOfAPod(t *testing.T) {
	of := func(limit int64) map[string]int64 { return map[string]int64{Resource: limit} }
	type containers = []workload.Container

	for want, p := range map[int64]workload.Pod{
		0:  {},
		3:  {Limits: of(1), Containers: containers{{Limits: of(2)}, {}}},
		4:  {Limits: of(5), SharedLimits: of(4)},
		9:  {Limits: of(1), Init: containers{{Limits: of(9)}, {Limits: of(2), Sidecar: true}}},
		11: {Limits: of(1), Init: containers{{Limits: of(2), Sidecar: true}, {Limits: of(9)}}},
	} {
		if got := limitOfPod(&p); got != want {
			t.Errorf("the limit is %d; want %d", got, want)
		}
	}
}

func TestSlowCountKeepsNoOtherWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := New(Config{})
		defer all.Close()

		endless := func(ctx context.Context, c *Counter) *Count {
			c.record(1, Amount{Inodes: 7})
			<-ctx.Done()
			return &Count{}
		}

		var slow *Account
		for range cap(all.turns) {
			slow = &Account{all: all}
			slow.renew(&slow.files, 0, 0, endless)
		}
		synctest.Wait()

		began, quick := time.Now(), &Account{all: all}
		quick.renew(&quick.files, 0, 0, func(context.Context, *Counter) *Count { return &Count{} }).await(t.Context())
		if waited := time.Since(began); waited > turnLength {
			t.Error("it has waited for", waited)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if count := slow.Recount()(ctx); !count.IsPartial || count.ByDevice[1].Inodes != 7 {
			t.Errorf("the count so far is %+v", count)
		}
	})
}

func TestIdlePodIsSeldomCountedAndABusyOneAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := New(Config{})
		defer all.Close()

		a := &Account{all: all}
		a.files.last, a.files.ended, a.watch.headroom = &Count{}, time.Now(), 100
		isDue := func(lost int64) bool {
			minAge, factor := a.watch.chooseAge(lost)
			return !a.files.isFresh(minAge, factor)
		}

		time.Sleep(idleAge / 2)
		if isDue(100) || !isDue(101) {
			t.Error("only the loss of the pod's headroom makes a count due early")
		}

		time.Sleep(idleAge / 2)
		if !isDue(0) {
			t.Error("others may have freed what the pod has taken")
		}

		a.files.cost = 3 * time.Second
		if isDue(0) || isDue(101) {
			t.Error("a large tree is counted without a pause")
		}
	})
}
