package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// registrar is a replica or a client.
type registrar interface {
	Register(
		context.Context, string, []byte, func(context.Context, *raftstore.Held) error, ...raftstore.HoldOption,
	) error
	Lock(context.Context, string, ...raftstore.HoldOption) (*raftstore.Held, error)
	Put(context.Context, string, []byte, ...raftstore.WriteOption) (raftstore.Revision, error)
	Update(context.Context, func(*raftstore.Tx) error, ...raftstore.WriteOption) (raftstore.Revision, error)
}

// onReplicaAndClient passes the name of the registrar's host too.
func onReplicaAndClient(t *testing.T, test func(*lab, registrar, string)) {
	t.Helper()
	inLab(t, 3, func(l *lab) { test(l, l.Follower(), l.followerName()) })
	inLab(t, 3, func(l *lab) { test(l, l.connectTo(l.leaderName()), "app") })
}

// register returns a function that ends the registration, and waits for that.
func (l *lab) register(r registrar, value string) (stop func()) {
	ctx, cancel := context.WithCancel(l.ctx)
	result := make(chan error)
	go func() { result <- r.Register(ctx, "/peers/a", []byte(value), nil) }()

	return func() {
		cancel()
		l.check(<-result)
	}
}

// expectRegistered takes "" for no key.
func (l *lab) expectRegistered(when, want string) {
	l.Helper()
	if kv, err := l.Leader().Get(l.ctx, "/peers/a"); string(kv.Value) != want {
		l.Errorf("%s the key has %q, %v; want %q", when, kv.Value, err, want)
	}
}

func TestRegisterKeepsItsKey(t *testing.T) {
	onReplicaAndClient(t, func(l *lab, r registrar, host string) {
		stop := l.register(r, "here")
		time.Sleep(time.Minute)
		l.expectRegistered("at first", "here")

		l.Partition([]string{host})
		time.Sleep(6 * time.Second)
		l.expectRegistered("in a partition", "")
		l.Heal()
		time.Sleep(15 * time.Second)
		l.expectRegistered("after the partition", "here")

		_, err := l.Leader().Delete(l.ctx, "/peers/a")
		l.check(err)
		time.Sleep(2 * time.Second)
		l.expectRegistered("after a deletion", "here")

		stop()
		l.expectRegistered("at the end", "")
		if leases, err := l.Leader().Leases(l.ctx); len(leases) > 0 || err != nil {
			l.Errorf("the leases %v are left, %v", leases, err)
		}
	})
}

func TestRegisterWaitsForAKeyOfSomebodyElse(t *testing.T) {
	onReplicaAndClient(t, func(l *lab, r registrar, _ string) {
		stopFirst := l.register(l.Leader(), "first")
		time.Sleep(time.Second)
		revision := l.Leader().Revision()

		defer l.register(r, "second")()
		time.Sleep(time.Minute)
		l.expectRegistered("while both run", "first")
		if writes := l.Leader().Revision() - revision; writes > 0 {
			l.Errorf("the wait has cost %d writes", writes)
		}

		stopFirst()
		time.Sleep(100 * time.Millisecond)
		l.expectRegistered("after the first", "second")

		if err := r.Register(l.ctx, "", nil, nil); !errors.As(err, new(*clusterparts.FieldError)) {
			l.Errorf("an empty key gives %v", err)
		}
	})
}

func TestLostFenceIsToldFromAConflict(t *testing.T) {
	onReplicaAndClient(t, func(l *lab, r registrar, _ string) {
		held, err := r.Lock(l.ctx, "lock")
		l.check(err)
		fenced := raftstore.If(held.Fence())

		_, err = r.Put(l.ctx, "key", nil, fenced, raftstore.If(raftstore.Exists("key")))
		if !errors.Is(err, raftstore.ErrConflict) || errors.Is(err, raftstore.ErrLost) {
			l.Errorf("another condition gives %v", err)
		}

		l.check(held.Release(l.ctx))
		_, putErr := r.Put(l.ctx, "key", nil, fenced)
		_, updateErr := r.Update(l.ctx, func(tx *raftstore.Tx) error {
			tx.Put("key", nil)
			return nil
		}, fenced)

		for _, err := range []error{putErr, updateErr} {
			if !errors.Is(err, raftstore.ErrConflict) || !errors.Is(err, raftstore.ErrLost) {
				l.Errorf("a lost fence gives %v", err)
			}
		}
	})
}
