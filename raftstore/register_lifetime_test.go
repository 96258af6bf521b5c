package raftstore_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// keepRegistered runs Register until the test ends.
func keepRegistered(t *testing.T, s *raftstore.Store, key string) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { wantError(t, "Register", s.Register(t.Context(), key, []byte("own"), nil), nil) })
}

func wantRegistered(t *testing.T, s *raftstore.Store, key, value string) {
	t.Helper()
	if kv, err := s.Get(t.Context(), key); string(kv.Value) != value || (kv.Lease != 0) != (value == "own") {
		t.Errorf("the key is %q on lease %d, want %q: %v", kv.Value, kv.Lease, value, err)
	}
}

func TestRegisterTakesBackItsOwnKey(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		s := raftstoretest.New(t, 1).Leader()
		keepRegistered(t, s, "k")
		time.Sleep(time.Second)

		for _, opts := range [][]raftstore.WriteOption{nil, {raftstore.TTL(time.Hour)}} {
			mustPut(t, ctx, s, "k", "overwritten", opts...)
			time.Sleep(10 * time.Second)
			wantRegistered(t, s, "k", "own")
		}
	})
}

func TestRegisterWaitsOnlyForAKeyThatWillGo(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		s := raftstoretest.New(t, 1).Leader()
		mustPut(t, ctx, s, "expires", "theirs", raftstore.TTL(time.Minute))
		keepRegistered(t, s, "expires")
		time.Sleep(59 * time.Second)
		wantRegistered(t, s, "expires", "theirs")
		time.Sleep(2 * time.Second)
		wantRegistered(t, s, "expires", "own")

		mustPut(t, ctx, s, "stays", "theirs", raftstore.TTL(time.Hour))
		time.AfterFunc(time.Minute, func() { s.Touch(ctx, "stays", raftstore.NoTTL()) })
		wantError(t, "Register", s.Register(ctx, "stays", nil, nil), raftstore.ErrConflict)
		wantRegistered(t, s, "stays", "theirs")
	})
}

func TestRegisterRemovesAKeyThatHasJustLostItsLease(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		s := raftstoretest.New(t, 3).Follower()
		registered, leave := context.WithCancel(ctx)
		err := s.Register(registered, "k", nil, func(context.Context, *raftstore.Held) error {
			defer leave()
			return onlyError(s.Put(ctx, "k", nil))
		})

		wantError(t, "Register", err, nil)
		wantError(t, "Get", onlyError(s.Get(ctx, "k")), raftstore.ErrNotFound)
	})
}
