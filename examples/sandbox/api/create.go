package api

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// spec is what a client asks for.
type spec struct {
	Pool     string   `json:"pool,omitempty"`
	Snapshot string   `json:"snapshot,omitempty"`
	TTL      int64    `json:"ttl"` // in seconds
	Allow    []string `json:"allow,omitempty"`
}

func (s spec) check() error {
	if err := checkTTL(s.TTL, maxLife); err != nil {
		return err
	}

	if s.Snapshot == "" {
		return checkName("pool", s.Pool)
	}
	if s.Pool != "" {
		return invalid("pool", "excludes snapshot")
	}

	return checkName("snapshot", s.Snapshot)
}

func (s spec) equals(other spec) bool {
	return s.Pool == other.Pool && s.Snapshot == other.Snapshot && s.TTL == other.TTL &&
		slices.Equal(s.Allow, other.Allow)
}

// createSandbox can be repeated by a client that has lost the answer, since the client chooses the name.
func createSandbox(ctx context.Context, r *request) error {
	name, want := r.in.PathValue("sandbox"), spec{TTL: defaultTTL}
	if err := r.decode(&want); err != nil {
		return err
	}
	if err := errors.Join(checkName("name", name), want.check()); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	// One transaction checks the quota and writes the row, the pod and the policy, so there is nothing to undo.
	var box sandbox
	rev, err := r.update(ctx, func(tx *raftstore.Tx) (err error) {
		box, err = r.findTx(tx, name)
		if errors.Is(err, raftstore.ErrNotFound) {
			box.record, err = r.createTx(tx, name, want)
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("creating sandbox %s: %w", name, err)
	}
	if !box.Spec.equals(want) {
		return fmt.Errorf("sandbox %s has other options: %w", name, errInUse)
	}

	if !box.pod.Paused() {
		box.pod, err = r.node.Pods.Wait(ctx, box.PodKey)
		if err != nil {
			return fmt.Errorf("starting sandbox %s: %w", name, err)
		}
	}

	if len(want.Allow) > 0 {
		if err := r.node.WaitRevision(ctx, rev); err != nil {
			return fmt.Errorf("waiting for the allow list of sandbox %s: %w", name, err)
		}
	}

	return r.reply(box.status())
}

func (a *account) createTx(tx *raftstore.Tx, name string, want spec) (record, error) {
	if err := a.makeRoomTx(tx); err != nil {
		return record{}, err
	}

	from := snapshot{Pool: want.Pool}
	if want.Snapshot != "" {
		row, err := a.snapshots.GetTx(tx, want.Snapshot)
		if err != nil {
			return record{}, fmt.Errorf("reading the snapshot: %w", err)
		}
		if row.Value.Image == "" {
			return record{}, invalid("snapshot", "is not complete")
		}
		from = row.Value
	}

	pod, err := a.obtainPodTx(tx, from.Pool, from.Image, workload.TakeOptions{
		Owner:     a.sandboxes.Prefix() + name,
		TTL:       time.Duration(want.TTL) * time.Second,
		Protected: true,
		Spread:    true,
	})
	if err != nil {
		return record{}, err
	}

	if err := a.allowTx(tx, pod, want.Allow); err != nil {
		return record{}, err
	}

	row := record{Name: name, Spec: want, Pool: from.Pool, PodKey: pod.Key(), ID: randomName(), Created: time.Now()}
	return row, a.sandboxes.PutTx(tx, name, row)
}

// obtainPodTx takes a ready pod from a pool. For a snapshot's image, or if no pod is ready, it makes one like them.
func (s *Service) obtainPodTx(tx *raftstore.Tx, pool, image string, opts workload.TakeOptions) (workload.Pod, error) {
	set, err := s.node.Sets.GetTx(tx, poolKey(pool))
	if err != nil {
		return workload.Pod{}, fmt.Errorf("reading pool %s: %w", pool, err)
	}

	pod := set.Value.Pod
	if image != "" {
		pod.Image = image
	} else if taken, err := s.node.Sets.TakeTx(tx, set.Key, opts); !errors.Is(err, workload.ErrNoPod) {
		return taken, err
	}

	pod.Namespace, pod.Name = namespace, pool+"-"+randomName()
	pod.Owner = opts.Owner
	pod.Protected = opts.Protected
	pod.Expires = time.Now().Add(opts.TTL)
	return pod, s.node.Pods.PutTx(tx, pod.Key(), pod)
}

// makeRoomTx enforces the quota. The row of an expired sandbox stays until its place is needed.
func (a *account) makeRoomTx(tx *raftstore.Tx) error {
	names, quota := namesTx(tx, a.sandboxes.Prefix()), a.key.Value.Quota.Sandboxes
	if len(names) < quota {
		return nil
	}

	for _, name := range names {
		_, err := a.findTx(tx, name)
		if errors.Is(err, raftstore.ErrNotFound) {
			return a.sandboxes.DeleteTx(tx, name)
		}
		if err != nil {
			return err
		}
	}

	return fmt.Errorf("the key may have %d sandboxes: %w", quota, errQuota)
}
