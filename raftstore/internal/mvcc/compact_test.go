package mvcc

import (
	"encoding/binary"
	"fmt"
	"math/rand"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// recountQuotaUsage computes the quota usage from a view: live keys, and all changes above the oldest revision.
func recountQuotaUsage(v *View) (size int64) {
	v.Walk(Span{Inf: true}, v.Rev, false, func(x Version) bool { size += x.accountedSize(); return true })
	for x := range v.Since(v.Floor) {
		size += x.accountedSize()
	}
	return size
}

// TestQuotaIsLeftByDeleting compares the quota usage with a recount, also across snapshots, and checks that deleting
// always gets back under the quota.
func TestQuotaIsLeftByDeleting(t *testing.T) {
	for seed := range scale.Seeds(t, 20) {
		rng := rand.New(rand.NewSource(int64(seed)))
		const quota = 30_000

		s := newTestState(t)
		seq := uint64(0)
		run := func(op []byte) Outcome {
			t.Helper()
			seq++
			out := runOne(t, s, seq, 1, seq, op)
			if rng.Intn(20) == 0 {
				s = throughSnapshot(t, s)
			}

			if v := s.View(); v.Size != recountQuotaUsage(v) {
				t.Fatalf("seed %d, after %d: the size is %d, by a simple count %d",
					seed, seq, v.Size, recountQuotaUsage(v))
			}

			return out
		}

		put := func(n, most int) Outcome {
			ops := make([]Op, n)
			for i := range ops {
				ops[i] = Op{Kind: PutKey, Key: fmt.Sprint("k", rng.Intn(1<<30)), Value: make([]byte, rng.Intn(most))}
			}
			return run(EncodeTxn(&Txn{Then: ops}))
		}

		run(EncodeRaiseVersion(EntryVersion))
		run(EncodeConfigure(Settings{Quota: quota, History: 1 << 30}))
		for range 5 {
			most := []int{1, 100, 1000}[rng.Intn(3)]
			for n := 0; put(1+rng.Intn(4), most).Status != OverQuota; n++ {
				if n == 20 && rng.Intn(3) == 0 {
					put(1000, most) // far beyond it
				}
			}

			run(EncodeTxn(&Txn{Then: []Op{{Kind: DeleteKey, Span: Span{Inf: true}}}}))
			for n := range 50 {
				if out := put(1, 100); out.Status != OK {
					t.Fatalf("seed %d: put %d after all was deleted: %v of %d bytes",
						seed, n, out.Status, s.View().Size)
				}
			}
		}
	}
}

// History is compacted before a put is refused, even within one entry.
func TestQuotaWithinAGroup(t *testing.T) {
	s := newTestState(t)
	s.quota = 30_000
	put := func(k string) []byte {
		return EncodeTxn(&Txn{Then: []Op{{Kind: PutKey, Key: k, Value: make([]byte, 10_000)}}})
	}

	var ops [][]byte
	for range 20 {
		ops = append(ops, put("k"))
	}

	_, err := s.ApplyGroup(1, 1, Group{Version: EntryVersion, Session: 1, Seq: 1, Ops: func() (raw [][]byte) {
		for _, op := range ops {
			_, n := binary.Uvarint(op)
			raw = append(raw, op[n:])
		}
		return raw
	}()}, func(i int, o Outcome) {
		if o.Status != OK {
			t.Errorf("put %d: %v", i, o.Status)
		}
	})

	if err != nil {
		t.Fatal(err)
	}
}
