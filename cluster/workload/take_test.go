package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func (l *poolLab) expectError(err, want error, text string) {
	l.Helper()
	if !errors.Is(err, want) || !strings.Contains(fmt.Sprint(err), text) {
		l.Errorf("%v; want %v with %q", err, want, text)
	}
}

func (l *poolLab) expectFault(err error, path string) {
	l.Helper()
	if fault, ok := errors.AsType[*clusterparts.FieldError](err); !ok || fault.Path != path {
		l.Errorf("%.200v; want a fault in %q", err, path)
	}
}

func (l *poolLab) openClient() *client.Client {
	c, err := client.Open(client.Config{
		Servers: []string{l.cluster.Addr(l.cluster.Names()[0])}, Network: l.cluster.Network("outside"),
	})
	l.check(c, err)
	l.Cleanup(func() { c.Close() })
	return c
}

func TestPoolsRefuseBadInput(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		ctx := l.Context()
		l.rollOut(Set{Replicas: 1})
		for path, opts := range map[string]TakeOptions{
			"ID":           {ID: strings.Repeat("x", 254)},
			"TTL":          {TTL: 15},
			"Owner":        {Owner: strings.Repeat("x", 2000)},
			"Labels":       {Labels: clusterparts.Labels{LabelSet: "other"}},
			"NodeSelector": {NodeSelector: clusterparts.Labels{"a b": ""}},
			"Annotations":  {Annotations: map[string]string{"a": strings.Repeat("x", maxPodBytes)}},
			"":             {Annotations: map[string]string{"a": strings.Repeat("x", maxPodBytes-20)}},
		} {
			_, err := l.Sets.Take(ctx, labPool, opts)
			l.expectFault(err, path)
		}

		for path, s := range map[string]Set{
			"pool":          {Kind: Job, Pool: &Pool{}},
			"replicas":      {Replicas: 1, Pool: &Pool{}},
			"autoscale":     {Autoscale: &Autoscale{}, Pool: &Pool{}},
			"pool.buffer":   {Pool: &Pool{Buffer: Percent(100)}},
			"pool.min":      {Pool: &Pool{Min: 3, Max: 2}},
			"pool.max":      {Pool: &Pool{Max: -1}},
			"pod.protected": {Pod: Pod{Protected: true}},
			"pod.expires":   {Pod: Pod{Expires: time.Now()}},
		} {
			l.expectFault(s.Validate(), path)
		}

		l.check(l.Sets.Put(ctx, "default/db", Set{Kind: StatefulSet, Replicas: 1}))
		_, err := l.Sets.Take(ctx, "default/db", TakeOptions{})
		l.expectFault(err, "kind")
		_, err = l.Sets.Take(ctx, "default/none", TakeOptions{})
		l.expectError(err, raftstore.ErrNotFound, "default/none")

		l.expectCounts(1, 0)
		_, err = l.Pods.SetExpiry(ctx, "default/db-0", time.Now())
		l.expectFault(err, "expires")
		_, err = l.Pods.Update(ctx, l.take(TakeOptions{NoWait: true}).Key(), func(p *Pod) error {
			p.Image = "other"
			return nil
		})
		l.expectFault(err, "")
	})
}

func TestTakeByLabelsFromAManifestWhichNeverAdoptsThePodAgain(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		const key = "ReplicaSet/default/web"
		ctx, labels := l.Context(), clusterparts.Labels{"app": "web", "map": "desert"}
		l.check(l.Manifests.Put(ctx, key, json.RawMessage(`{"apiVersion":"apps/v1","kind":"ReplicaSet",
			"metadata":{"name":"web"},"spec":{"replicas":1,"selector":{"matchLabels":{"app":"web"}},
			"template":{"metadata":{"labels":{"app":"web"}},"spec":{"containers":[{"name":"c","image":"bad"}]}}}}`)))
		time.Sleep(3 * labStartTime)

		_, err := l.Manifests.Take(ctx, key, TakeOptions{NoWait: true})
		l.expectError(err, ErrNoPod, "cannot be pulled")

		// The set adopts a ready pod whose name does not begin with the set's.
		status, _ := l.Manifests.Status(ctx, key)
		labels[labelTemplateHash] = status.Templates[0].Hash
		for _, isAdoptable := range []bool{false, true} {
			l.check(l.Pods.Put(ctx, "default/stray", Pod{Labels: labels, Adoptable: isAdoptable}))
			time.Sleep(3 * labStartTime)
		}

		forest, _ := clusterparts.NewSelector(clusterparts.Labels{"map": "forest"})
		_, err = l.Manifests.Take(ctx, key, TakeOptions{Selector: forest, NoWait: true})
		l.expectError(err, ErrNoPod, "matches the selectors")

		desert, _ := clusterparts.NewSelector(labels)
		opts := TakeOptions{Selector: desert, NoWait: true, Annotations: map[string]string{"user": "ann"}}
		p, err := l.Manifests.Take(ctx, key, opts)
		if err != nil || p.Name != "stray" || p.Labels[LabelTakenFrom] != "web" || p.Annotations["user"] != "ann" {
			l.Fatalf("%+v: %v", p, err)
		}

		l.check(l.Pods.Update(ctx, p.Key(), func(p *Pod) error { p.Adoptable = true; return nil }))
		time.Sleep(3 * time.Second)
		if taken, err := l.Manifests.Taken(ctx, key); len(taken) != 1 || taken[0].Owner != "" {
			l.Errorf("%+v: %v", taken, err)
		}
	})
}

func TestTakeTxCommitsWithTheCallersWrites(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		l.rollOut(Set{Pool: &Pool{Buffer: 2, Max: 2}})
		takeForRoom := func(n int) (raftstore.Revision, error) {
			return l.store.Update(l.Context(), func(tx *raftstore.Tx) error {
				tx.Put("/rooms/a", nil)
				for range n {
					if _, err := l.Sets.TakeTx(tx, labPool, TakeOptions{Owner: "/rooms/a"}); err != nil {
						return err
					}
				}
				return nil
			})
		}

		_, err := takeForRoom(3)
		l.expectError(err, ErrNoPod, labPool)
		l.check(takeForRoom(2))
		l.expectCounts(0, 2)

		l.check(l.store.Delete(l.Context(), "/rooms/a"))
		l.expectCounts(2, 0)
	})
}

func TestControllerTakesOnlyWhileItLeads(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		l.rollOut(Set{Replicas: 2})
		env := l.env
		l.check(env.Sets.Take(l.Context(), labPool, TakeOptions{}, env.Fenced()))

		l.resign()
		l.lead()
		_, err := env.Sets.Take(l.Context(), labPool, TakeOptions{}, env.Fenced())
		l.expectError(err, raftstore.ErrConflict, "")
		l.expectCounts(2, 1)
	})
}

// forgetfulStore loses two of three answers: one before the write is applied, and one afterwards.
type forgetfulStore struct {
	*raftstore.Store
	calls int
}

func (s *forgetfulStore) Update(
	ctx context.Context, f func(*raftstore.Tx) error, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	s.calls++
	if s.calls%3 == 1 {
		opts = append(opts, raftstore.If(raftstore.Absent(setPrefix+labPool)))
	}

	rev, err := s.Store.Update(ctx, f, opts...)
	if s.calls%3 != 0 {
		return 0, raftstore.ErrUnknownOutcome
	}
	return rev, err
}

func TestTakeRepeatsAWriteWhoseAnswerIsLost(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		l.rollOut(Set{Replicas: 5})
		sets := NewTablesOn(&forgetfulStore{Store: l.store}, nil).Sets
		for _, id := range []string{"", "a", ""} {
			l.check(sets.Take(l.Context(), labPool, TakeOptions{ID: id}))
		}
		l.expectCounts(5, 3)
	})
}

func TestTakeKeepsTheFieldsOfALaterRelease(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		l.rollOut(Set{Pool: &Pool{Buffer: 2, Max: 2}})
		for kv := range l.store.Range(l.Context(), raftstore.Range{Prefix: podPrefix}) {
			l.check(l.store.Put(l.Context(), kv.Key, append([]byte(`{"later":1,`), kv.Value[1:]...)))
		}

		for range 2 {
			kv, _ := l.store.Get(l.Context(), podPrefix+l.take(TakeOptions{}).Key())
			if !strings.Contains(string(kv.Value), `"later":1`) {
				l.Errorf("%s", kv.Value)
			}
		}
	})
}

func TestTakerWithAnOutdatedIndexGetsNoTakenPod(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		l.rollOut(Set{Pool: &Pool{Buffer: 2, Max: 2}})
		behind := NewTablesOn(l.slow, nil).Sets
		l.check(behind.Take(l.Context(), labPool, TakeOptions{}))

		l.slow.isHeld.Store(true)
		time.AfterFunc(time.Second, func() { l.slow.isHeld.Store(false) })
		l.take(TakeOptions{})

		_, err := behind.Take(l.Context(), labPool, TakeOptions{NoWait: true})
		l.expectError(err, ErrNoPod, "Max of 2")
		l.expectCounts(0, 2)
	})
}

// No leader ever sees one of the taken pods.
func TestNameOfATakenPodNeverComesBack(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		seen := map[string]bool{}
		for range 4 {
			l.rollOut(Set{Replicas: 1})
			l.resign()

			p := l.take(TakeOptions{ID: "same"})
			if again := l.take(TakeOptions{ID: "same"}); seen[p.Name] || again.Name != p.Name {
				l.Fatalf("%s and %s after %v", p.Name, again.Name, seen)
			}
			seen[p.Name] = true

			l.check(l.Pods.Delete(l.Context(), p.Key()))
			time.Sleep(time.Second)
			l.expectNoKeys(takeRecordKey(setPrefix+labPool, "same"))
			l.lead()
		}

		// As an earlier release removes a row.
		l.check(l.store.Delete(l.Context(), podPrefix+l.take(TakeOptions{ID: "other"}).Key()))
		l.check(l.Sets.Delete(l.Context(), labPool))
		l.resign()
		l.lead()
		time.Sleep(time.Second)
		l.expectNoKeys(takeRecordPrefix)
	})
}

func TestLeaderWithAnOutdatedCacheStopsNoTakenPod(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		ctx := l.Context()
		l.rollOut(Set{Replicas: 1})
		extended := l.take(TakeOptions{TTL: 3100 * time.Millisecond})
		l.expectCounts(1, 1)

		l.slow.isHeld.Store(true)
		protected := l.take(TakeOptions{Protected: true})
		l.check(l.Pods.SetExpiry(ctx, extended.Key(), time.Now().Add(10*time.Second)))
		l.check(l.Sets.Put(ctx, labPool, Set{Replicas: 1, Strategy: Recreate, Pod: Pod{Image: "new"}}))

		l.expectError(l.env.Evict(ctx, protected.Key(), ""), ErrProtected, protected.Key())
		l.expectError(l.env.ForceEvict(ctx, protected.Key(), ""), ErrProtected, protected.Key())
		_, err := l.store.Update(ctx, func(tx *raftstore.Tx) error {
			return l.Pods.DisruptTx(ctx, tx, protected.Key(), "", time.Second)
		})
		l.expectError(err, ErrProtected, "no expiry")

		time.Sleep(200 * time.Millisecond)
		l.slow.isHeld.Store(false)
		l.expectCounts(1, 2)

		time.Sleep(7 * time.Second)
		l.expectCounts(1, 1)
	})
}

func TestPreemptionThatWasPlannedBeforeTheTakeSparesAKeptPod(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		l.rollOut(Set{Pool: &Pool{Buffer: 1}, Pod: Pod{Image: "base", KeepFiles: true}})

		l.slow.isHeld.Store(true)
		defer l.slow.isHeld.Store(false)
		kept := l.take(TakeOptions{})

		l.expectError(l.env.Preempt(l.Context(), kept.Key(), "", true), ErrProtected, kept.Key())
		l.expectError(l.env.Preempt(l.Context(), kept.Key(), "", false), ErrProtected, kept.Key())
	})
}

func TestNodeThatHasMissedTheTakeDoesNotMoveThePod(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		l.rollOut(Set{Replicas: 1})
		before, _ := l.Sets.Pods(l.Context(), labPool)
		p := l.take(TakeOptions{})

		l.check(l.Pods.Release(l.Context(), &before[0], "its node has shut down"))
		l.expectNoKeys(podPrefix + p.Key())
	})
}

func TestAnySinglePodExpires(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		for _, key := range []string{"a/moved", "a/lifted"} {
			l.check(l.Pods.Put(l.Context(), key, Pod{Expires: time.Now().Add(3 * time.Second)}))
		}

		time.Sleep(2 * time.Second)
		l.check(l.Pods.Put(l.Context(), "a/moved", Pod{Expires: time.Now().Add(90 * time.Second), Protected: true}))
		l.check(l.Pods.SetExpiry(l.Context(), "a/lifted", time.Time{}))

		time.Sleep(90*time.Second - time.Millisecond)
		if !l.isActive("a/moved") || !l.isActive("a/lifted") || l.starts.Load() != 2 {
			l.Error("a pod was stopped")
		}

		time.Sleep(100 * time.Millisecond)
		l.expectNoKeys(podPrefix + "a/moved")
	})
}

func TestWaitingCallersAreDemand(t *testing.T) {
	scale.Gate(t)

	for _, buffer := range []int{0, 2} {
		inPoolLab(t, func(l *poolLab) {
			l.rollOut(Set{Pool: &Pool{Buffer: Amount(buffer)}})
			tables := []Tables{l.Tables, NewTablesOn(l.openClient(), nil)}

			var wg sync.WaitGroup
			for i := range 50 {
				wg.Go(func() { l.check(tables[i%2].Sets.Take(l.within(labStartTime*3/2), labPool, TakeOptions{})) })
			}
			wg.Wait()

			l.expectNoKeys(demandPrefix)
			l.expectCounts(buffer, 50)
			if starts := int(l.starts.Load()); starts != 50+buffer {
				l.Errorf("%d pods were started with a buffer of %d", starts, buffer)
			}
		})
	}
}

func TestEmptyPoolAddsNoWaitToThePodsStart(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		l.rollOut(Set{Pool: &Pool{}})
		for _, tables := range []Tables{l.Tables, NewTablesOn(l.openClient(), nil)} {
			for range 3 {
				l.check(tables.Sets.Take(l.within(labStartTime+5*time.Millisecond), labPool, TakeOptions{}))
			}
		}
	})
}

func TestWaitThatEndsSaysWhyAndLeavesNothing(t *testing.T) {
	for reason, s := range map[string]Set{
		"cannot be pulled": {Pool: &Pool{}, Pod: Pod{Image: "bad"}},
		"admi":             {Pool: &Pool{}, AdmitPods: true},
		"keeps no pods":    {},
	} {
		inPoolLab(t, func(l *poolLab) {
			l.rollOut(s)
			_, err := l.Sets.Take(l.within(2*demandLifetime-time.Second), labPool, TakeOptions{})
			l.expectError(err, ErrNoPod, reason)
			l.expectError(err, context.DeadlineExceeded, "")
			l.expectNoKeys(demandPrefix)
			l.expectCounts(0, 0)

			time.AfterFunc(time.Second, func() { l.Sets.Delete(l.Context(), labPool) })
			_, err = l.Sets.Take(l.within(2*time.Second), labPool, TakeOptions{})
			l.expectError(err, raftstore.ErrNotFound, "")
		})
	}
}

func TestWaiterThatDiesLeavesNothing(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		hasStock := func(store any) bool {
			synctest.Wait()
			openStocks.Lock()
			defer openStocks.Unlock()
			return openStocks.byKey[stockKey{store, setPrefix + labPool}] != nil
		}

		l.rollOut(Set{Pool: &Pool{}, Pod: Pod{Image: "bad"}})
		l.Sets.Take(l.Context(), labPool, TakeOptions{NoWait: true}) // this opens a stock

		c := l.openClient()
		time.AfterFunc(time.Second, func() {
			l.cluster.Partition([]string{"outside"}) // or the waiter might withdraw its demand while the client closes
			c.Close()
		})
		_, err := NewTablesOn(c, nil).Sets.Take(l.Context(), labPool, TakeOptions{})
		l.expectError(err, clusterparts.ErrClosed, "")
		if hasStock(c) || !hasStock(l.store) {
			l.Error("a stock must last as long as its store")
		}

		l.expectCounts(1, 0)
		time.Sleep(demandLifetime)
		l.expectCounts(0, 0)
		l.expectNoKeys(demandPrefix)

		time.Sleep(2 * stockIdleTime)
		if hasStock(l.store) {
			l.Error("an idle stock stays")
		}
	})
}

func TestPoolStaysWithinItsBounds(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		l.rollOut(Set{Pool: &Pool{Buffer: Percent(40), Min: 3, Max: 6}, Pod: Pod{Restart: Never}})

		var last Pod
		for taken, ready := range []int{3, 2, 2, 2, 2, 1} {
			l.expectCounts(ready, taken)
			last = l.take(TakeOptions{ID: fmt.Sprint(taken)})
		}

		_, err := l.Sets.Take(l.within(3*time.Second), labPool, TakeOptions{})
		l.expectError(err, ErrNoPod, "Max of 6")

		l.check(l.Pods.Report(l.Context(), &last, func(s *PodStatus) { s.Phase, s.Ready = Succeeded, false }))
		l.expectCounts(1, 5)
		l.check(l.Pods.Get(l.Context(), last.Key()))
		next := l.take(TakeOptions{ID: "5"})

		time.Sleep(finishedRetention)
		l.expectNoKeys(podPrefix + last.Key())
		if again := l.take(TakeOptions{ID: "5"}); again.Name != next.Name {
			l.Errorf("the ID has gone from %s to %s", next.Name, again.Name)
		}

		l.rollOut(Set{Pool: &Pool{Buffer: 1, Max: 2}})
		l.expectCounts(0, 6)
	})
}

func TestPoolRefillsAfterAMomentUnlessItRunsLow(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		expectPodsAfter := func(d time.Duration, want int) {
			l.Helper()
			time.Sleep(d)
			if pods, err := l.Sets.Pods(l.Context(), labPool); len(pods) != want {
				l.Errorf("the set has %d pods; want %d (%v)", len(pods), want, err)
			}
		}

		l.rollOut(Set{Pool: &Pool{Buffer: 4}})
		l.take(TakeOptions{})
		expectPodsAfter(refillDelay/2, 3)
		expectPodsAfter(refillDelay, 4)

		l.expectCounts(4, 1)
		for range 3 {
			l.take(TakeOptions{})
		}
		expectPodsAfter(refillDelay/2, 4)
	})
}

func TestTakePrefersTheNewestTemplate(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		l.rollOut(Set{Replicas: 8})
		l.take(TakeOptions{})

		l.check(l.Sets.Put(l.Context(), labPool, Set{Replicas: 8, MinReady: time.Hour, Pod: Pod{Image: "new"}}))
		time.Sleep(3 * labStartTime)
		for range 2 {
			if p := l.take(TakeOptions{}); p.Image != "new" {
				l.Errorf("%s is outdated", p.Name)
			}
		}
	})
}

// With MinReady and callers that always wait, no pod of the new template is ever available.
func TestRolloutOfABusyPoolStallsOnlyForABadTemplate(t *testing.T) {
	scale.Gate(t)

	for _, image := range []string{"good", "bad"} {
		inPoolLab(t, func(l *poolLab) {
			s := Set{Replicas: 3, MinReady: 2 * time.Second, ProgressDeadline: 10 * time.Second}
			l.rollOut(s)
			s.Pod.Image = image
			l.check(l.Sets.Put(l.Context(), labPool, s))

			for began := time.Now(); time.Since(began) < 30*time.Second; {
				l.take(TakeOptions{TTL: time.Second})
			}

			status, _ := l.Sets.Status(l.Context(), labPool)
			isDone := status.Updated == status.Active && status.Templates[0].Replicas == 0
			if isDone != (image == "good") || (status.State == Stalled) != (image == "bad") {
				l.Errorf("%s: %+v", image, status)
			}
		})
	}
}

// BenchmarkTake empties a pool on 100 nodes, with the leader's controllers and a store on disk. The pool is at its Max,
// so it starts no pods. Run it with -benchtime=10000x.
func BenchmarkTake(b *testing.B) {
	for _, callers := range []int{1, 64} {
		b.Run(fmt.Sprint("callers=", callers), func(b *testing.B) {
			l := newPoolLab(b, raftstoretest.New(b, 1, raftstoretest.OnDisk()))
			l.fillPool(b.N)
			b.ReportAllocs()
			b.ResetTimer()

			var wg sync.WaitGroup
			var next atomic.Int64
			for range callers {
				wg.Go(func() {
					for i := next.Add(1); i <= int64(b.N); i = next.Add(1) {
						_, err := l.Sets.Take(b.Context(), labPool, TakeOptions{ID: fmt.Sprint(i), TTL: time.Hour})
						if err != nil {
							b.Error(err)
						}
					}
				})
			}

			wg.Wait()
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "takes/s")
		})
	}
}

func (l *poolLab) fillPool(n int) {
	l.check(l.Sets.Put(l.Context(), labPool, Set{Pool: &Pool{Min: n, Max: n}, Pod: Pod{Image: "python:3"}}))
	l.cluster.Until("the pods exist", func() bool { return l.env.PodCache.Len() == n })

	for rows := range slices.Chunk(l.env.PodCache.All(), 100) {
		l.check(l.store.Update(l.Context(), func(tx *raftstore.Tx) (err error) {
			for i, row := range rows {
				err = errors.Join(err, l.Pods.updateStatusTx(tx, row.Key, func(s *PodStatus, _ []string) error {
					s.Node = fmt.Sprint("n", i)
					markReadyNow(s)
					return nil
				}))
			}
			return err
		}))
	}

	l.check(l.Sets.Wait(l.Context(), labPool))
}

func TestTakenPodsDecodeAsWithPackageJSON(t *testing.T) {
	now, d := time.Now().UTC(), newPodDecoder()
	for i, change := range []func(*Pod){
		func(*Pod) {},
		func(p *Pod) { p.Owner, p.Expires, p.Protected = "/rooms/a", now, true },
		func(p *Pod) { p.Expires = now.Add(time.Hour) },
		func(p *Pod) { p.Protected = true },
		func(p *Pod) { p.Status.Taken.ID, p.Status.Restarts = `"ü"`, 1 },
		func(p *Pod) { p.Annotations = map[string]string{"a": "", "expires": now.Format(time.RFC3339)} },
		func(p *Pod) { p.Data = json.RawMessage(`{"a":1,"status":{"created":1,"taken":{}}}`) },
	} {
		want := &Pod{Namespace: "a", Name: "b", Image: "i"}
		want.Status = PodStatus{Created: now, Node: "n", Taken: &Taken{Set: "/s", ID: "x", Time: now}}
		change(want)

		row, _ := json.Marshal(want)
		unpack, err := d.decodePod(row)
		if err != nil || !reflect.DeepEqual(unpack(nil), want) || i < 5 && d.decodeTakenPod(row) == nil {
			t.Errorf("%s: %v", row, err)
		}
	}
}
