// Package lock derives the holder of a lock from the keys of a store.
//
// Each client that holds or waits for a lock is a contender: it has a key that is named after the lock and its lease,
// and is attached to that lease. The contender with the oldest key holds the lock, and that key's create revision is
// the fencing token. Keys that are not attached to the lease in their name are ignored.
package lock

import (
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Key returns the key of the contender with the given lease.
func Key(name string, lease int64) string {
	digits := digitsOf(uint64(lease))
	return name + "/" + string(digits[:])
}

// CheckName returns why name is not a valid lock name, or "" if it is valid.
func CheckName(name string) string {
	if name == "" {
		return "is required"
	}
	if most := mvcc.MaxKey - len(Key("", 0)); len(name) > most {
		return fmt.Sprintf("is longer than %d bytes", most)
	}
	return ""
}

// Prefix returns the common prefix of a lock's keys.
func Prefix(name string) string { return name + "/" }

// Contender is a client that holds a lock or waits for it.
type Contender struct {
	Key   string
	Token uint64 // the key's create revision
	Lease int64
}

// ExistsIn reports whether v has the contender's key with its original create revision and lease.
func (p Contender) ExistsIn(v *mvcc.View) bool {
	k := v.Get(p.Key, v.Rev)
	return k.Exists() && k.Create() == p.Token && k.Lease() == p.Lease
}
