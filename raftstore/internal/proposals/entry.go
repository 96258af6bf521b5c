package proposals

import "github.com/clusterparts/clusterparts/raftstore/internal/mvcc"

// BuildEntries packs groups into log entries of up to MaxGroupBytes, in order. version is the entry version that the
// cluster writes. It must have been read after the groups arrived, since they may need a version that was just raised.
func BuildEntries(version uint16, groups [][]byte) (entries [][]byte) {
	for len(groups) > 0 {
		n, size := 1, len(groups[0])
		for ; n < len(groups) && size+len(groups[n]) <= MaxGroupBytes; n++ {
			size += len(groups[n])
		}

		entry := mvcc.AppendEntry(make([]byte, 0, size+8), version)
		for _, g := range groups[:n] {
			entry = append(entry, g...)
		}
		entries, groups = append(entries, entry), groups[n:]
	}
	return entries
}
