package raftstore_test

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestConcurrentAddsGetEachNumberOnce(t *testing.T) {
	onNodeAndClient(t, func(t *testing.T, ctx context.Context, _ *raftstoretest.Cluster, s keyStore) {
		got, want := make([]int64, 64), make([]int64, 64)
		var callers sync.WaitGroup
		for i := range got {
			want[i] = int64(i - len(got))
			callers.Go(func() { got[i], _ = s.Add(ctx, "n", -1, raftstore.TTL(time.Second)) })
		}
		callers.Wait()

		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("the adds returned %v", got)
		}

		time.Sleep(1100 * time.Millisecond)
		wantError(t, "Get", onlyError(s.Get(ctx, "n")), raftstore.ErrNotFound)
	})
}

func TestFailedAddChangesNothing(t *testing.T) {
	onNodeAndClient(t, func(t *testing.T, ctx context.Context, cluster *raftstoretest.Cluster, s keyStore) {
		for _, c := range []struct {
			value string
			delta int64
			want  error
		}{
			{"", 1, raftstore.ErrNotNumber},
			{"1.5", 1, raftstore.ErrNotNumber},
			{" 1", 1, raftstore.ErrNotNumber},
			{"9223372036854775808", -1, raftstore.ErrNotNumber},
			{"1", math.MaxInt64, raftstore.ErrOverflow},
			{"-1", math.MinInt64, raftstore.ErrOverflow},
		} {
			before := mustPut(t, ctx, cluster.Leader(), "n", c.value)
			what := fmt.Sprintf("%q + %d", c.value, c.delta)
			wantError(t, what, onlyError(s.Add(ctx, "n", c.delta)), c.want)

			_, err := s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{
				{Kind: raftstore.PutKey, Key: "other"},
				{Kind: raftstore.AddKey, Key: "n", Delta: c.delta},
			}})
			wantError(t, what+" in Txn", err, c.want)

			_, err = s.Update(ctx, func(tx *raftstore.Tx) error { return onlyError(tx.Add("n", c.delta)) })
			wantError(t, what+" in Update", err, c.want)

			if cluster.Leader().Revision() != before {
				t.Errorf("%s has changed the store", what)
			}
		}
	})
}

func TestAddInTxnReturnsTheCounter(t *testing.T) {
	onNodeAndClient(t, func(t *testing.T, ctx context.Context, _ *raftstoretest.Cluster, s keyStore) {
		add := raftstore.Op{Kind: raftstore.AddKey, Key: "n", Delta: 7, TTL: time.Minute}
		result, err := s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{add}})
		wantError(t, "Txn", err, nil)

		counter := result.Results[0].KVs[0]
		if n, _ := counter.Int(); n != 7 || time.Until(counter.Expires).Round(time.Second) != time.Minute {
			t.Errorf("the result is %+v", counter)
		}
	})
}
