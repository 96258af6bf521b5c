package mvcc

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// applyEncoded applies one operation as the next entry. done may be nil, as on a replica without a caller.
func applyEncoded(t *testing.T, s *State, op []byte, done func(int, Outcome)) {
	t.Helper()
	index := s.applied + 2
	g := Group{Version: EntryVersion, Session: 1, Seq: index, Ops: [][]byte{(&codec.Decoder{B: op}).Blob()}}
	if _, err := s.ApplyGroup(index, 1, g, done); err != nil {
		t.Fatal(err)
	}
	s.SetApplied(index, 1)
}

// heavyTxn draws a transaction on 100 keys, whose result is about as large as a receipt can be.
func heavyTxn(rng *rand.Rand, rev uint64) *Txn {
	key := func(i int) string { return fmt.Sprintf("k%03d", i) }
	span := func() Span {
		from := rng.IntN(100)
		return Span{Lo: key(from), Hi: key(from + rng.IntN(100))}
	}

	var ops []Op
	for range rng.IntN(12) {
		read := Op{Kind: GetKey, Span: span(), Flags: byte(rng.IntN(2)) * Reverse, Limit: rng.IntN(2) * rng.IntN(60)}
		if rng.IntN(2) == 0 {
			read.Query = &Query{
				By: SortBy(rng.IntN(5)), Order: Order(rng.IntN(3)), CountOnly: rng.IntN(8) == 0,
				MinMod: rng.Uint64N(2) * rng.Uint64N(rev), At: rng.Uint64N(2) * (rev - rng.Uint64N(min(rev, 5))),
			}
		}
		if rng.IntN(4) == 0 {
			read = Op{Kind: Nested, Txn: &Txn{Then: []Op{read}}}
		}
		ops = append(ops, read)
	}

	if rng.IntN(10) == 0 {
		ops = append(ops, Op{Kind: DeleteKey, Span: span(), Flags: Prev})
	} else {
		for _, i := range rng.Perm(100)[:8] {
			ops = append(ops, Op{Kind: PutKey, Key: key(i), Value: make([]byte, rng.IntN(60<<10)), Flags: Prev})
		}
	}
	ops = append(ops, Op{Kind: AddKey, Key: "n", Delta: 1})
	rng.Shuffle(len(ops), func(i, j int) { ops[i], ops[j] = ops[j], ops[i] })

	unchanged := Cond{Field: Unchanged, Span: span(), Number: rev - rng.Uint64N(min(rev, 6))}
	if rng.IntN(2) == 0 {
		unchanged.Span = KeySpan(unchanged.Span.Lo)
	}
	return &Txn{Conds: []Cond{unchanged}, Then: ops, Else: ops}
}

// Replicas of two releases compare the hashes of their states, which include the receipts.
func TestReceiptsAreThoseOfTheLastRelease(t *testing.T) {
	// What this test computes at v0.7.0.
	const ofRelease = "c380ca4b5375937eba34b447581dac9fb146cd05ffaf6c9403fd7ac362e05cb4"

	for _, done := range []func(int, Outcome){nil, func(int, Outcome) {}} {
		s, rng, digest := newTestState(t), rand.New(rand.NewPCG(1, 2)), sha256.New()
		kept, lost := 0, 0
		for seq := uint64(1); seq <= 300; seq++ {
			ticket := Ticket{Client: 1, Seq: seq, Oldest: seq - rng.Uint64N(2)}
			applyEncoded(t, s, EncodeOnce(ticket, EncodeTxn(heavyTxn(rng, s.rev))), done)
			digest.Write(s.receipts.appendTo(nil))

			if receipts := s.receipts.clients[1].receipts; receipts[len(receipts)-1].outcome == "" {
				lost++
			} else {
				kept++
			}
		}

		digest.Write(dump(t, s))
		if got := fmt.Sprintf("%x", digest.Sum(nil)); got != ofRelease || min(kept, lost) < 50 {
			t.Errorf("with a caller %v: digest %s, of %d results that were kept and %d lost", done != nil, got, kept, lost)
		}
	}
}
