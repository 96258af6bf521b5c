package proposals

import "github.com/clusterparts/clusterparts/raftstore/internal/mvcc"

// entryHeaderBytes is the length of what mvcc.AppendEntry appends.
const entryHeaderBytes = 2

// newEntry returns room for the header of a log entry, with the capacity for a group whose operations have this size.
func newEntry(size int) []byte { return make([]byte, entryHeaderBytes, size+32) }

// BuildEntries packs groups into log entries of up to MaxGroupBytes, in order. version is the entry version that the
// cluster writes. It must have been read after the groups arrived, since they may need a version that was just raised.
func BuildEntries(version uint16, groups []Group) (entries [][]byte) {
	for len(groups) > 0 {
		n, size := 1, len(groups[0].Bytes)
		for ; n < len(groups) && size+len(groups[n].Bytes) <= MaxGroupBytes; n++ {
			size += len(groups[n].Bytes)
		}

		entry := joinGroups(groups[:n], size)
		mvcc.AppendEntry(entry[:0], version)
		entries, groups = append(entries, entry), groups[n:]
	}
	return entries
}

// joinGroups returns the groups behind room for the header. A single group of this node has that room already.
func joinGroups(groups []Group, size int) []byte {
	if len(groups) == 1 && groups[0].entry != nil {
		return groups[0].entry
	}

	entry := newEntry(size)
	for _, g := range groups {
		entry = append(entry, g.Bytes...)
	}
	return entry
}
