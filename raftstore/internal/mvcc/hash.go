package mvcc

import (
	"crypto/sha256"
	"encoding/binary"
	"hash"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// StreamFormat identifies the format of the stream that Sum hashes. Sums of different formats cannot be compared.
const StreamFormat = stateMajor<<16 | stateMinor

// Sum hashes the whole state, including leases, sessions and history. It is equal on all nodes at the same log index,
// whatever their memory layout. It leaves out [Version.Run], which a snapshot from an older node lacks. stop is polled;
// an error from it aborts the work.
func (f *Frozen) Sum(stop func() error) (sum [32]byte, err error) {
	h := sha256.New()
	err = f.writeRecords(h, false, stop)
	h.Sum(sum[:0])
	return sum, err
}

// Hash hashes the keys at a readable revision, in key order: each key with its value, revisions, count, lease and
// expiry. stop is polled; an error from it aborts the work.
func (v *View) Hash(rev uint64, stop func() error) (uint64, error) {
	h := sha256.New()
	var err error

	n := 0
	var b []byte
	v.Walk(Span{Inf: true}, rev, false, func(ver Version) bool {
		n++
		if n%1024 == 0 {
			err = stop()
		}
		b = hashVersion(h, b[:0], ver)
		return err == nil
	})

	return binary.LittleEndian.Uint64(h.Sum(nil)), err
}

func hashVersion(h hash.Hash, b []byte, v Version) []byte {
	b = codec.AppendString(b, v.Key())
	for _, n := range []uint64{v.Create(), v.Mod(), v.Count(), uint64(v.Lease())} {
		b = codec.AppendUint64(b, n)
	}
	b = codec.AppendString(b, v.Value())
	if v.hasExpiry() {
		b = codec.AppendUint64(b, uint64(v.Expiry()))
	}
	_, _ = h.Write(b) // never fails
	return b
}
