package proposals

import "github.com/clusterparts/clusterparts/raftstore/internal/mvcc"

// BuildEntry makes a log entry from first and the groups that are already waiting in more, up to MaxGroupBytes. It does
// not block. next is the group that did not fit, or nil.
func BuildEntry(version uint16, first []byte, more <-chan []byte) (entry, next []byte) {
	entry = append(mvcc.AppendEntry(make([]byte, 0, len(first)+64), version), first...)
	for {
		select {
		case g := <-more:
			if len(entry)+len(g) > MaxGroupBytes {
				return entry, g
			}
			entry = append(entry, g...)
		default:
			return entry, nil
		}
	}
}
