package proposals

import "github.com/clusterparts/clusterparts/raftstore/internal/mvcc"

// BuildEntry makes a log entry from first and the groups that are already waiting in more, up to MaxGroupBytes. It does
// not block. next is the group that did not fit, or nil. version returns the entry version that the cluster writes.
func BuildEntry(version func() uint16, first []byte, more <-chan []byte) (entry, next []byte) {
	entry = append(mvcc.AppendEntry(make([]byte, 0, len(first)+64), 0), first...)
	entry, next = appendWaiting(entry, more)

	// The version is read last. It can rise meanwhile, and a group that arrives then may need the new one.
	mvcc.AppendEntry(entry[:0], version())
	return entry, next
}

func appendWaiting(entry []byte, more <-chan []byte) (longer, next []byte) {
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
