package lock

import (
	"fmt"
	"math/rand"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

func TestMain(m *testing.M) { leak.Main(m) }

// TestContenders compares Queue with the definition: the holder has the oldest key that is
// attached to the lease in its name.
func TestContenders(t *testing.T) {
	for seed := range scale.Seeds(t, 100) { // a unit costs less than 1 ms
		rng := rand.New(rand.NewSource(int64(seed)))
		st := mvcc.New()
		if _, err := st.ApplyGroup(1, 1, mvcc.Group{Seq: 1}, nil); err != nil {
			t.Fatal(err)
		}

		seq := uint64(0)
		apply := func(op []byte) {
			seq++
			entry := append(mvcc.AppendGroup(mvcc.AppendEntry(nil, mvcc.EntryVersion), 1, seq, 1), op...)
			err := mvcc.DecodeEntry(entry, mvcc.EntryVersion, func(g mvcc.Group) error {
				_, err := st.ApplyGroup(seq, 1, g, nil)
				return err
			})
			if err != nil {
				t.Fatal(err)
			}
		}

		const leases = 4
		for i := range int64(leases) {
			apply(mvcc.EncodeGrant(i+1, 1, "n"))
		}

		keys := []string{"l", "l/", "l/x", "l/m/" + Key("l", 1), Key("l/m", 1), Key("lm", 1)}
		for i := range int64(leases) {
			keys = append(keys, Key("l", i+1))
		}

		queue := (&Queues{View: st.View}).Open("l")
		for range 60 {
			key, lease := keys[rng.Intn(len(keys))], int64(rng.Intn(leases+1))
			if lease > 0 && rng.Intn(2) == 0 { // by chance alone, a queue of several contenders would be rare
				key = Key("l", lease)
			}

			op := mvcc.Op{Kind: mvcc.PutKey, Key: key, Lease: lease, Value: fmt.Append(nil, rng.Intn(2))}
			if rng.Intn(3) == 0 {
				op = mvcc.Op{Kind: mvcc.DeleteKey, Span: mvcc.KeySpan(key)}
			}

			apply(mvcc.EncodeTxn(&mvcc.Txn{Then: []mvcc.Op{op}}))

			v := st.View()
			var want []Contender
			for _, key := range keys {
				k := v.Get(key, v.Rev)
				if !k.Exists() || key != Key("l", k.Lease()) {
					continue
				}
				want = append(want, Contender{key, k.Create(), k.Lease()})
			}

			if rng.Intn(3) > 0 { // or else the queue falls behind
				slices.SortFunc(want, compareAge)
				checkQueue(t, queue, want)
			}
		}
	}
}

func checkQueue(t *testing.T, q *Queue, want []Contender) {
	t.Helper()
	want = append([]Contender{{}}, want...)

	if _, holder := q.Holder(); holder.Create() != want[min(1, len(want)-1)].Token {
		t.Fatalf("the holder has the token %d; the contenders are %v", holder.Create(), want[1:])
	}
	for i, c := range want[1:] {
		if _, got := q.Predecessor(c.Token); got != want[i] {
			t.Fatalf("%v waits for %v; the contenders are %v", c, got, want[1:])
		}
	}
}
