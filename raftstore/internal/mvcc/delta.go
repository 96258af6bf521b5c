package mvcc

import (
	"bytes"
	"encoding/binary"
	"math/bits"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// A delta describes a value in terms of a similar one, its source. A delta is a list of steps:
//
//	uvarint length | as many bytes of the value's own | uvarint length, offset of bytes of the source
//
// Deltas exist only in one node's memory, so their form may change with any release.

const (
	blockSize = 16 // the source is indexed in blocks of this many bytes, and no shorter match is looked for

	// After patientMisses bytes without a match, the search takes steps of hastyStep bytes. That step is coprime to
	// blockSize, so the search still meets the start of a block within any long match.
	patientMisses = 256
	hastyStep     = blockSize + 1
)

// deltaSource is a value with an index of its blocks.
type deltaSource struct {
	value  []byte
	blocks []uint32 // by hash: the offset of the first such block
}

// reset makes value the source. It keeps value, and reuses the memory of the index.
func (s *deltaSource) reset(value []byte) {
	slots := len(value)/blockSize + 1
	s.value = value
	s.blocks = append(s.blocks[:0], make([]uint32, slots)...)

	for at := (len(value)/blockSize - 1) * blockSize; at >= 0; at -= blockSize {
		s.blocks[s.slotOf(value[at:])] = uint32(at)
	}
}

// slotOf hashes the block at the start of b.
func (s *deltaSource) slotOf(b []byte) uint64 {
	const golden = 0x9e3779b97f4a7c15
	hash := (bits.RotateLeft64(le.Uint64(b)*golden, 31) ^ le.Uint64(b[8:])) * golden
	slot, _ := bits.Mul64(hash, uint64(len(s.blocks)))
	return slot
}

// appendDelta appends the delta of value to b. It gives up, and reports false, if b would grow beyond limit bytes.
func (s *deltaSource) appendDelta(b, value []byte, limit int) ([]byte, bool) {
	for done := 0; done < len(value); {
		at, from, length := s.findMatch(value, done, done+limit-len(b))
		if len(b)+at-done > limit {
			return b, false
		}

		b = codec.AppendString(b, value[done:at])
		b = codec.AppendUint(codec.AppendUint(b, uint64(length)), uint64(from))
		done = at + length
	}

	return b, len(b) <= limit
}

// findMatch finds the first bytes of value[done:] that the source has too: length bytes, at the offset at of the value
// and the offset from of the source. If no match begins by the offset last, at is len(value) and length is 0.
func (s *deltaSource) findMatch(value []byte, done, last int) (at, from, length int) {
	if len(s.value) < blockSize {
		return len(value), 0, 0
	}

	// The search begins with the blocks that contain the byte at which the previous match ended. In a repetitive value,
	// only those blocks tell the right place in the source from similar places.
	at = max(done-blockSize+1, 0)
	for at <= min(last, len(value)-blockSize) {
		from = int(s.blocks[s.slotOf(value[at:])])
		if [blockSize]byte(value[at:]) == [blockSize]byte(s.value[from:]) {
			return s.extendMatch(value, done, at, from)
		}

		if at-done < patientMisses {
			at++
		} else {
			at += hastyStep
		}
	}

	return len(value), 0, 0
}

// extendMatch returns the longest match within value[done:] around two equal blocks.
func (s *deltaSource) extendMatch(value []byte, done, at, from int) (int, int, int) {
	if at < done {
		at, from = done, from+done-at
	}
	for at > done && from > 0 && value[at-1] == s.value[from-1] {
		at--
		from--
	}

	return at, from, countEqualBytes(value[at:], s.value[from:])
}

// countEqualBytes returns the length of the common prefix of a and b.
func countEqualBytes(a, b []byte) int {
	const stride = 256 // bytes.Equal uses vector instructions
	n, end := 0, min(len(a), len(b))
	for n+stride <= end && bytes.Equal(a[n:n+stride], b[n:n+stride]) {
		n += stride
	}
	for n+8 <= end && le.Uint64(a[n:]) == le.Uint64(b[n:]) {
		n += 8
	}
	for n < end && a[n] == b[n] {
		n++
	}

	return n
}

// appendExpanded appends the value that a delta describes.
func appendExpanded(b, source, delta []byte) []byte {
	next := func() uint64 {
		n, size := binary.Uvarint(delta)
		delta = delta[size:]
		return n
	}

	for len(delta) > 0 {
		own := next()
		b = append(b, delta[:own]...)
		delta = delta[own:]

		length := next()
		from := next()
		b = append(b, source[from:from+length]...)
	}

	return b
}

// compareExpanded compares the result of appendExpanded with b, at a cost that b bounds.
func compareExpanded(source, delta, b []byte) int {
	next := func() uint64 {
		n, size := binary.Uvarint(delta)
		delta = delta[size:]
		return n
	}

	for len(delta) > 0 {
		size := next()
		own := delta[:size]
		delta = delta[size:]

		length := next()
		from := next()
		for _, part := range [...][]byte{own, source[from : from+length]} {
			if order := bytes.Compare(part, b[:min(len(part), len(b))]); order != 0 {
				return order
			}
			b = b[len(part):]
		}
	}

	return bytes.Compare(nil, b)
}

// looksAlike guesses, from a few samples, whether two values of at least minSharedSize bytes have most of their bytes
// in common. The guess is much cheaper than indexing one of the values.
func looksAlike(a, b []byte) bool {
	const samples, drift = 4, 192 // drift is how far a sample may have moved, in bytes

	found, size := 0, min(len(a), len(b))
	for i := range samples {
		at := size * (2*i + 1) / (2 * samples)
		if bytes.Contains(b[max(at-drift, 0):min(at+drift, len(b))], a[at:at+blockSize]) {
			found++
		}
	}

	return 2*found >= samples
}
