package lock

import (
	"encoding/binary"
	"encoding/hex"
	"math"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// keysPerSeek is how many keys in a row cost about as much to check as one seek.
const keysPerSeek = 32

// leaseDigits is the end of a contender's key.
type leaseDigits [16]byte

func digitsOf(lease uint64) (digits leaseDigits) {
	var raw [8]byte
	binary.BigEndian.PutUint64(raw[:], lease)
	hex.Encode(digits[:], raw[:])
	return digits
}

// IsContender reports whether k is the key of a contender for the named lock.
func IsContender(k mvcc.Version, name string) bool {
	return k.Exists() && k.HasKey(Key(name, k.Lease()))
}

// IsKey reports whether a key with that lease is the key of a contender for any lock.
func IsKey(key string, lease int64) bool {
	nameLen := len(key) - len("/") - len(leaseDigits{})
	return lease != 0 && nameLen > 0 && key == Key(key[:nameLen], lease)
}

// Holder returns the key of the oldest contender at a readable revision, or the zero Version.
func Holder(v *mvcc.View, rev uint64, name string) (oldest mvcc.Version) {
	walkContenders(v, rev, name, func(k mvcc.Version) {
		if !oldest.Exists() || k.Create() < oldest.Create() {
			oldest = k
		}
	})
	return oldest
}

// walkContenders visits a lock's keys in order. Any number of other keys can share their prefix. Contenders sort by
// lease, so after a run of other keys the walk seeks to the next lease that is in use. Leases have no history, which
// rules that out for an earlier revision.
func walkContenders(v *mvcc.View, rev uint64, name string, visit func(mvcc.Version)) {
	prefix := Prefix(name)
	for span := mvcc.PrefixSpan(prefix); ; {
		others, stoppedAt := 0, ""
		v.Walk(span, rev, false, func(k mvcc.Version) bool {
			switch {
			case IsContender(k, name):
				visit(k)
				others = 0
			case others < keysPerSeek || rev != v.Rev:
				others++
			default:
				stoppedAt = k.Key()
			}
			return stoppedAt == ""
		})
		if stoppedAt == "" {
			return
		}

		lease, ok := firstLeaseAfter(v, stoppedAt[len(prefix):])
		if !ok {
			return
		}
		span.Lo = Key(name, lease)
	}
}

// firstLeaseAfter returns the first lease that a key can have, and whose digits sort after suffix.
func firstLeaseAfter(v *mvcc.View, suffix string) (lease int64, ok bool) {
	isAfter := func(lease uint64) bool {
		digits := digitsOf(lease)
		return string(digits[:]) > suffix
	}
	if isAfter(0) { // the keys without a lease are in no index
		return 0, true
	}

	var last uint64 // the highest number that is not after suffix
	for bit := uint64(1 << 63); bit != 0; bit >>= 1 {
		if !isAfter(last | bit) {
			last |= bit
		}
	}
	if last == math.MaxUint64 {
		return 0, false
	}
	return v.FirstLeaseWithKeys(int64(last + 1))
}
