package table

import (
	"slices"
	"sort"
)

// maxChunk balances the entries that an insertion moves against the chunks that a split moves.
const maxChunk = 256

// sortedEntries has at most one entry for each key, in the order of the keys. It is a B-tree of two levels, which takes
// little more than a pointer for each entry. The zero value is empty.
type sortedEntries struct {
	chunks [][]*entry // none is empty
}

// search returns the place of the first entry whose key is not below key, or len(s.chunks) and 0 if there is none.
func (s *sortedEntries) search(key string) (chunk, at int) {
	reaches := func(i int) bool { return s.chunks[i][len(s.chunks[i])-1].Key >= key }
	last := len(s.chunks) - 1
	if last < 0 || !reaches(last) { // tried first, because a snapshot comes in order
		return len(s.chunks), 0
	}

	chunk = sort.Search(last, reaches)
	entries := s.chunks[chunk]
	return chunk, sort.Search(len(entries), func(i int) bool { return entries[i].Key >= key })
}

// add adds an entry with a new key.
func (s *sortedEntries) add(e *entry) {
	i, at := s.search(e.Key)
	if i == len(s.chunks) {
		s.addLast(e)
		return
	}

	chunk := slices.Insert(s.chunks[i], at, e)
	if len(chunk) > maxChunk {
		s.chunks = slices.Insert(s.chunks, i+1, slices.Clone(chunk[maxChunk/2:]))
		chunk = slices.Clone(chunk[:maxChunk/2])
	}
	s.chunks[i] = chunk
}

// addLast splits no chunk, so that entries that come in order leave full chunks.
func (s *sortedEntries) addLast(e *entry) {
	last := len(s.chunks) - 1
	if last < 0 || len(s.chunks[last]) == maxChunk {
		s.chunks = append(s.chunks, []*entry{e})
		return
	}
	s.chunks[last] = append(s.chunks[last], e)
}

// remove removes an entry that was added.
func (s *sortedEntries) remove(e *entry) {
	i, at := s.search(e.Key)
	s.chunks[i] = slices.Delete(s.chunks[i], at, at+1)
	if len(s.chunks[i]) == 0 {
		s.chunks = slices.Delete(s.chunks, i, i+1)
	}
	s.mergeIfSparse(i)
	s.mergeIfSparse(i - 1)
}

// mergeIfSparse joins chunk i and the next if both fit into half a chunk, so that deletions give memory back.
func (s *sortedEntries) mergeIfSparse(i int) {
	if i < 0 || i+1 >= len(s.chunks) || len(s.chunks[i])+len(s.chunks[i+1]) > maxChunk/2 {
		return
	}
	s.chunks[i] = slices.Concat(s.chunks[i], s.chunks[i+1])
	s.chunks = slices.Delete(s.chunks, i+1, i+2)
}

// copyFrom returns the first limit rows whose keys are not below from, or all of them if limit is not positive.
func (s *sortedEntries) copyFrom(from string, limit int) []version {
	first, at := s.search(from)
	count := -at
	for _, chunk := range s.chunks[first:] {
		count += len(chunk)
		if limit > 0 && count >= limit {
			count = limit
			break
		}
	}

	rows := make([]version, count)
	for i := range rows {
		if at == len(s.chunks[first]) {
			first, at = first+1, 0
		}
		rows[i] = s.chunks[first][at].version
		at++
	}

	return rows
}
