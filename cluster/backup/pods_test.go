package backup_test

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// podSite is a site of one node, whose pods do nothing.
type podSite struct {
	*site
	n    *cluster.Node
	dirs sync.Map // by the key of the pod
}

func atPodSite(t *testing.T, test func(*podSite)) {
	t.Helper()
	scale.Gate(t)

	atSite(t, func(plain *site) {
		s := &podSite{site: plain}
		s.run = cluster.Goroutines{"": func(ctx context.Context, pod cluster.Running) error {
			s.dirs.Store(pod.Key(), pod.Dir)
			<-ctx.Done()
			return nil
		}}.Run

		s.n = s.found()
		test(s)
	})
}

func (s *podSite) rollOut(key string, set workload.Set) {
	s.Helper()
	_, err := s.n.Sets.Put(s.ctx(), key, set)
	s.check(err)
	_, err = s.n.Sets.Wait(s.ctx(), key)
	s.check(err)
}

func (s *podSite) take(key string, opts workload.TakeOptions) workload.Pod {
	s.Helper()
	pod, err := s.n.Sets.Take(s.ctx(), key, opts)
	s.check(err)
	time.Sleep(time.Second) // it runs
	return pod
}

func (s *podSite) fileOf(pod workload.Pod) string {
	dir, _ := s.dirs.Load(pod.Key())
	return filepath.Join(dir.(string), "work")
}

func (s *podSite) restoreInPlace(saved []byte) backup.Restored {
	s.Helper()
	s.close("n1")
	s.check(os.RemoveAll(s.path("n1", "store")))

	restored, err := s.restore("n1", saved, backup.RestoreOptions{})
	s.check(err)
	s.n = s.open("n1", cluster.NewCluster)
	return restored
}

func TestRestoreHandsOutNoUsedPod(t *testing.T) {
	const key = "default/runner"
	for name, set := range map[string]workload.Set{
		"a pool":       {Pool: &workload.Pool{Buffer: 1}},
		"a Deployment": {Replicas: 1},
	} {
		t.Run(name, func(t *testing.T) {
			atPodSite(t, func(s *podSite) {
				s.rollOut(key, set)
				saved := s.backUp(s.n)

				// The backup has the first as free. The names of the others are given out again.
				for range 3 {
					s.check(os.WriteFile(s.fileOf(s.take(key, workload.TakeOptions{})), nil, 0o600))
				}
				s.restoreInPlace(saved)

				for range 4 {
					pod := s.take(key, workload.TakeOptions{})
					if _, err := os.Stat(s.fileOf(pod)); !errors.Is(err, fs.ErrNotExist) {
						s.Errorf("the file of an earlier taker in %s: %v; want none", pod.Key(), err)
					}
				}
			})
		})
	}
}

func TestRestoreHandsOutNoUsedPodOfAManifest(t *testing.T) {
	const key = "Deployment/default/runner"
	const pool = `{"apiVersion": "apps/v1", "kind": "Deployment",
		"metadata": {"name": "runner", "annotations": {"` + workload.AnnotationPoolBuffer + `": "1"}},
		"spec": {"selector": {"matchLabels": {"app": "runner"}}, "template": {"metadata": {"labels": {"app": "runner"}},
			"spec": {"containers": [{"name": "main", "image": "runner"}]}}}}`

	atPodSite(t, func(s *podSite) {
		take := func() workload.Pod {
			pod, err := s.n.Manifests.Take(s.ctx(), key, workload.TakeOptions{})
			s.check(err)
			time.Sleep(time.Second) // it runs
			return pod
		}

		_, err := s.n.Manifests.Put(s.ctx(), key, json.RawMessage(pool))
		s.check(err)
		_, err = s.n.Manifests.Wait(s.ctx(), key)
		s.check(err)
		saved := s.backUp(s.n)

		s.check(os.WriteFile(s.fileOf(take()), nil, 0o600))
		s.restoreInPlace(saved)

		if _, err := os.Stat(s.fileOf(take())); !errors.Is(err, fs.ErrNotExist) {
			s.Errorf("the file of the earlier taker: %v; want none", err)
		}
	})
}

func TestRestoreHandsOutNoUsedPodInATransaction(t *testing.T) {
	atPodSite(t, func(s *podSite) {
		const key = "default/runner"
		s.rollOut(key, workload.Set{Replicas: 2})
		saved := s.backUp(s.n)
		used := s.take(key, workload.TakeOptions{})
		s.restoreInPlace(saved)
		time.Sleep(time.Minute)

		var pod workload.Pod
		take := func(tx *raftstore.Tx) (err error) {
			pod, err = s.n.Sets.TakeTx(tx, key, workload.TakeOptions{})
			return err
		}
		if _, err := s.n.Store.Update(s.ctx(), take); !errors.Is(err, workload.ErrNoPod) {
			s.Fatalf("the first take gives %s, %v; want ErrNoPod", pod.Key(), err)
		}

		time.Sleep(time.Minute)
		if _, err := s.n.Store.Update(s.ctx(), take); err != nil || pod.Status.Serial <= used.Status.Serial {
			s.Errorf("the second take gives %+v, %v; want a new pod", pod.Status, err)
		}
	})
}

func TestRestoreKeepsThePodsOfOtherSets(t *testing.T) {
	atPodSite(t, func(s *podSite) {
		s.rollOut("default/web", workload.Set{Replicas: 1})
		before, err := s.n.Sets.Pods(s.ctx(), "default/web")
		s.check(err)

		s.restoreInPlace(s.backUp(s.n))
		after, err := s.n.Pods.Get(s.ctx(), before[0].Key())
		if err != nil || !after.Value.Status.Created.Equal(before[0].Status.Created) {
			s.Errorf("the pod is %+v, %v; want the same", after.Value.Status, err)
		}
	})
}

func TestRestoreListsThePodsThatWillExpire(t *testing.T) {
	atPodSite(t, func(s *podSite) {
		const key = "default/runner"
		s.rollOut(key, workload.Set{Pool: &workload.Pool{Buffer: 1}})
		extended := s.take(key, workload.TakeOptions{TTL: time.Minute})
		late := s.take(key, workload.TakeOptions{TTL: 3 * time.Hour})
		s.take(key, workload.TakeOptions{})
		saved := s.backUp(s.n)

		_, err := s.n.Pods.SetExpiry(s.ctx(), extended.Key(), time.Time{})
		s.check(err)
		time.Sleep(2 * time.Minute)

		began := time.Now()
		expiring := s.restoreInPlace(saved).Expiring
		slices.SortFunc(expiring, func(a, b workload.Pod) int { return a.Expires.Compare(b.Expires) })
		if len(expiring) != 2 || expiring[0].Key() != extended.Key() ||
			expiring[0].Expires.Before(began.Add(time.Hour)) || !expiring[1].Expires.Equal(late.Expires) {
			s.Fatalf("the pods that expire are %+v", expiring)
		}

		time.Sleep(time.Minute)
		_, err = s.n.Pods.Get(s.ctx(), extended.Key())
		s.check(err)
	})
}
