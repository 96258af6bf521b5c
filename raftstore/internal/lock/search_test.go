package lock

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Older nodes check each key below the name, and must find the same contenders.
func TestSeekingFindsWhatAScanFinds(t *testing.T) {
	for seed := range scale.Seeds(t, 100) {
		v := viewOfCrowdedLock(t, rand.New(rand.NewPCG(seed, 0)))
		for _, rev := range []uint64{v.Rev, v.Rev / 2} {
			var got, want []string
			walkContenders(v, rev, "l", func(k mvcc.Version) { got = append(got, k.Key()) })
			v.Walk(mvcc.PrefixSpan("l/"), rev, false, func(k mvcc.Version) bool {
				if k.Key() == fmt.Sprintf("l/%016x", uint64(k.Lease())) {
					want = append(want, k.Key())
				}
				return true
			})

			if !slices.Equal(got, want) {
				t.Fatalf("seed %d, revision %d: got %q, want %q", seed, rev, got, want)
			}
		}
	}
}

// viewOfCrowdedLock has runs of other keys just before and after the keys of contenders for "l".
func viewOfCrowdedLock(t *testing.T, rng *rand.Rand) *mvcc.View {
	leases := []int64{0, 1, 2, 15, 16, math.MaxInt64, math.MinInt64, -2, -1, rng.Int64(), -rng.Int64()}
	var ops [][]byte
	put := func(key string, lease int64) {
		ops = append(ops, mvcc.EncodeTxn(&mvcc.Txn{Then: []mvcc.Op{{Kind: mvcc.PutKey, Key: key, Lease: lease}}}))
	}

	for _, lease := range leases[1:] {
		ops = append(ops, mvcc.EncodeGrant(lease, 1, "n"))
	}
	for _, lease := range leases {
		key := Key("l", lease)
		put(key, lease*min(rng.Int64N(4), 1))
		for _, stem := range []string{key + "/", key[:2+rng.IntN(16)] + "-", key[:2+rng.IntN(16)] + "z"} {
			for i := range rng.IntN(2 * keysPerSeek) {
				put(fmt.Sprint(stem, i), lease*rng.Int64N(2))
			}
		}
	}
	ops = append(ops, mvcc.EncodeRevoke(2, ""))

	st := mvcc.New()
	entry := mvcc.AppendGroup(mvcc.AppendEntry(nil, mvcc.EntryVersion), 0, 1, len(ops))
	err := mvcc.DecodeEntry(append(entry, slices.Concat(ops...)...), mvcc.EntryVersion, func(g mvcc.Group) error {
		_, err := st.ApplyGroup(1, 1, g, nil)
		return err
	})
	if err != nil || st.View().Keys == 0 {
		t.Fatal("filling the state:", err)
	}
	return st.View()
}
