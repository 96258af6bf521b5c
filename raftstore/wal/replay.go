package wal

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/platform"
)

// location is the position of a record.
type location struct {
	seq  uint64
	off  int64
	size uint32
	typ  uint8 // Record.Type
}

// state is the result of replaying the log.
type state struct {
	first, last uint64     // 0, 0: no records
	next        uint64     // when there are none: the index that must come next, 0 for any
	locs        []location // of the records first to last; while replaying those at the front may be missing
	stable      map[string][]byte
	segs        []*segment // the oldest first, their numbers without a gap
}

// appendLocations adds records from index on.
func (s *state) appendLocations(index uint64, locs ...location) {
	if s.last == 0 {
		s.first = index
		s.locs = s.locs[:0]
	}
	s.last = index + uint64(len(locs)) - 1
	s.locs = append(s.locs, locs...)
	s.next = 0
}

// badIndex reports whether i is invalid: 0 stands for an empty log, and Last+1 must not overflow.
func badIndex(i uint64) bool { return i == 0 || i+1 == 0 }

func (s *state) clearRecords(next uint64) { s.first, s.last, s.next, s.locs = 0, 0, next, nil }

// applyTruncation applies a truncation record.
func (s *state) applyTruncation(r *rawRecord) {
	switch {
	case r.kind == kindReset:
		s.clearRecords(r.index)
	case s.last == 0:
	case r.kind == kindFront && r.index > s.last, r.kind == kindBack && r.index < s.first:
		s.clearRecords(0)
	case r.kind == kindFront && r.index > s.first:
		// While replaying, the records that locs lacks are the first ones.
		left := s.last - r.index + 1
		if n := uint64(len(s.locs)); n > left {
			s.locs = s.locs[n-left:]
		}
		s.first = r.index
	case r.kind == kindBack && r.index < s.last:
		n := uint64(len(s.locs)) - min(uint64(len(s.locs)), s.last-r.index)
		s.locs = s.locs[:n]
		s.last = r.index
	}
}

// openDirectory locks the directory, replays its segments and starts a new one.
func (l *Log) openDirectory() (err error) {
	dir := l.cfg.Dir
	if err := l.fs.MkdirAll(dir); err != nil {
		return fmt.Errorf("creating the directory: %w", err)
	}

	l.lock, err = l.fs.Lock(filepath.Join(dir, lockName))
	if err != nil {
		return err
	}

	names, err := l.fs.List(dir)
	if err != nil {
		return fmt.Errorf("listing the segments: %w", err)
	}

	seqs, leftover := classifyFiles(names)
	last, err := l.replaySegments(seqs)
	if err != nil {
		return err
	}

	for _, name := range leftover { // only now has replay shown that the log is complete without them
		if err := l.removeOrPutOff(filepath.Join(dir, name)); err != nil {
			return fmt.Errorf("removing a leftover segment: %w", err)
		}
	}
	if slices.Contains(l.unremoved, l.sparePath) {
		l.abandonSpare()
	}

	if len(seqs) == 0 {
		l.id = l.cfg.ids()
	}

	l.nextSegmentSize = min(firstSegmentSize, l.cfg.SegmentBytes)
	if err := l.rotateSegment(0); err != nil {
		return fmt.Errorf("starting a new segment: %w", err)
	}

	if last != nil { // it will not be written again, so free its unused space
		if err := last.file.Truncate(last.size); err != nil && !platform.IsFileInUse(err) {
			return fmt.Errorf("trimming the previous segment: %w", err)
		}
	}

	l.report.Segments = len(seqs)
	l.report.Records = len(l.locs)

	if err := l.fs.SyncDir(dir); err != nil {
		return fmt.Errorf("syncing the directory: %w", err)
	}

	return l.removeSegments(l.takeObsoleteSegments())
}

// classifyFiles returns the numbers of the last consecutive run of segments among the sorted names. leftover names the
// spare files and the segments before a gap, which a truncation had begun to remove.
func classifyFiles(names []string) (seqs []uint64, leftover []string) {
	for _, name := range names {
		if strings.HasPrefix(name, spareName) {
			leftover = append(leftover, name)
		}

		seq, ok := parseSegmentName(name) // sorted by name is sorted by number
		if !ok {
			continue
		}

		if len(seqs) > 0 && seqs[len(seqs)-1]+1 != seq {
			for _, s := range seqs {
				leftover = append(leftover, segmentName(s))
			}
			seqs = seqs[:0]
		}
		seqs = append(seqs, seq)
	}

	return seqs, leftover
}

// replaySegments reads all segments and returns the last one, with size set to its used length.
func (l *Log) replaySegments(seqs []uint64) (last *segment, err error) {
	var buf []byte
	var prev segmentHeader // of the segment before this one
	var sum uint32         // the checksum at the end of that segment

	for i, seq := range seqs {
		g := &segment{seq: seq, name: filepath.Join(l.cfg.Dir, segmentName(seq))}
		g.file, err = l.fs.Open(g.name)
		if err != nil {
			return nil, fmt.Errorf("opening segment %d: %w", seq, err)
		}
		l.segs = append(l.segs, g)

		buf, err = readSegmentFile(g.file, buf)
		if err != nil {
			return nil, fmt.Errorf("reading %s: %w", g.name, err)
		}
		g.size = int64(len(buf))

		h, hsum, err := decodeSegmentHeader(buf, g.name)
		if err != nil {
			return nil, err
		}

		g.id = h.id
		g.seed = checksumSeed(h.id)

		// The segment must be the next link of this log's chain.
		switch {
		case h.seq != seq:
			return nil, g.corruptAt(0, "it is segment %d under the name of segment %d", h.seq, seq)
		case i == 0:
			l.id = h.log
		case h.log != l.id:
			return nil, g.corruptAt(0, "it belongs to another log")
		case h.prevID != prev.id:
			return nil, g.corruptAt(0, "it does not continue segment %d", prev.seq)
		}

		if i == len(seqs)-1 && g.size < h.size { // only older segments are ever truncated
			return nil, g.corruptAt(g.size, "the file ends here, but was created with %d bytes", h.size)
		}

		if i > 0 { // this segment says where the one before it ends
			before := l.segs[i-1]
			if end := int64(h.prevEnd) * 8; l.end != end || sum != h.prevSum {
				return nil, before.corruptAt(l.end, "unreadable, though records follow up to offset %d", end)
			}
		}

		prev = h
		begin, err := l.replaySegment(g, buf, hsum, i == 0)
		if err != nil {
			return nil, err
		}

		sum = l.sum
		if i < len(seqs)-1 {
			continue
		}

		// Only the last segment can end in a torn write.
		if err := l.checkTail(g, &h, buf); err != nil {
			return nil, err
		}

		// After a process crash or a failed sync, the last batch may be only in the page cache. Earlier batches were
		// synced before it was written.
		if err := g.file.WriteSync(buf[begin:l.end], begin); err != nil {
			return nil, fmt.Errorf("syncing the last batch of segment %d: %w", seq, err)
		}

		g.size = l.end + recordHeaderSize // the seal
		last = g
	}

	if last != nil && l.last != 0 && uint64(len(l.locs)) != l.last-l.first+1 {
		missing := filepath.Join(l.cfg.Dir, segmentName(seqs[0]-1))
		return nil, &CorruptError{
			File:   missing,
			Reason: fmt.Sprintf("the segment is missing; it held records from %d on", l.first),
		}
	}

	return last, nil
}

func readSegmentFile(f File, buf []byte) ([]byte, error) {
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	if size > 2*maxBatch {
		return nil, fmt.Errorf("%d bytes are more than a segment can have", size)
	}
	if int64(cap(buf)) < size {
		buf = make([]byte, size)
	}

	buf = buf[:size]
	if size == 0 {
		return buf, nil
	}

	_, err = f.ReadAt(buf, 0)
	return buf, err
}

// replaySegment applies a segment's batches up to the first incomplete or invalid one. It leaves l.end and l.sum at the
// end of the last good batch and returns that batch's offset.
func (l *Log) replaySegment(g *segment, b []byte, sum uint32, oldest bool) (begin int64, err error) {
	l.end, l.sum = segmentHeaderSize, sum
	for n := 0; ; n++ {
		end, sum, recs, err := readBatch(g, b, l.end, l.sum, n > 0)
		if err != nil {
			return 0, err
		}

		if end == 0 {
			if n == 0 { // a segment gets its name only with its first batch in it
				return 0, g.corruptAt(segmentHeaderSize, "the segment's first batch is unreadable")
			}
			return begin, nil
		}

		if (recs[0].kind == kindHead) != (n == 0) {
			return 0, g.corruptAt(l.end, "the head record is missing or misplaced")
		}

		if err := l.replayBatch(g, recs, oldest); err != nil {
			return 0, err
		}

		begin, l.end, l.sum = l.end, end, sum
	}
}

// locatedRecord is a decoded record with its position.
type locatedRecord struct {
	rawRecord
	off  int64
	size int
}

// readBatch reads the batch at off. end is 0 if it is incomplete or invalid.
func readBatch(
	g *segment, b []byte, off int64, sum uint32, marked bool,
) (end int64, _ uint32, recs []locatedRecord, err error) {
	next := func() (p locatedRecord, ok bool) {
		r, size, ok := decodeRawRecord(b[off:], off, g.seed)
		if !ok || r.prev != sum {
			return p, false
		}
		p = locatedRecord{r, off, size}
		off, sum = off+int64(size), r.sum
		return p, true
	}

	if marked {
		if p, ok := next(); !ok || p.kind != kindMark {
			return 0, 0, nil, nil
		}
	}

	start := off
	for {
		p, ok := next()
		if !ok {
			return 0, 0, nil, nil
		}

		if p.kind != kindCommit {
			recs = append(recs, p)
			continue
		}

		if len(p.a) != 16 || le.Uint64(p.a) != uint64(start) || le.Uint64(p.a[8:]) != uint64(len(recs)) ||
			len(recs) == 0 {
			return 0, 0, nil, g.corruptAt(p.off, "the commit record does not match its batch")
		}

		return off, sum, recs, nil
	}
}

// replayBatch applies a batch to the state.
func (l *Log) replayBatch(g *segment, recs []locatedRecord, oldest bool) error {
	for i := range recs {
		r := &recs[i]
		switch r.kind {
		case kindEntry:
			if want := l.expectedIndex(); badIndex(r.index) || want != 0 && r.index != want {
				return g.corruptAt(r.off, "record %d where %d was expected", r.index, want)
			}
			l.appendLocations(r.index, location{seq: g.seq, off: r.off, size: uint32(r.size), typ: r.typ})
		case kindStable:
			l.stable[string(r.a)] = append([]byte{}, r.b...)
		case kindFront, kindBack, kindReset:
			l.applyTruncation(&r.rawRecord)
		case kindHead:
			if len(r.a) != 8 || i > 0 || r.index > r.term || r.term+1 == 0 || (r.index == 0) != (r.term == 0) {
				return g.corruptAt(r.off, "invalid head record")
			}
			if next := le.Uint64(r.a); oldest {
				l.first, l.last, l.next = r.index, r.term, next
			} else if l.first != r.index || l.last != r.term || l.next != next {
				return g.corruptAt(r.off, "records %d to %d here, %d to %d in the segments before it",
					r.index, r.term, l.first, l.last)
			}
		default:
			if r.kind&kindSkip == 0 {
				return fmt.Errorf("%w: %s has a record of kind %d at offset %d", ErrVersion, g.name, r.kind, r.off)
			}
		}
	}

	return nil
}

// checkTail examines the bytes after the last good batch of the last segment. It reports a torn write in l.report, and
// returns a *CorruptError if there is evidence that the unreadable data was once durable.
func (l *Log) checkTail(g *segment, h *segmentHeader, b []byte) error {
	reach := l.end
	used := lengthWithoutZeros(b)
	for off := l.end; off < used && off+recordHeaderSize <= int64(len(b)); off += 8 {
		if !hasRecordKind(b[off:]) {
			continue
		}

		place := int64(le.Uint32(b[off+8:])) * 8 // the offset that the record claims
		r, size, ok := decodeRawRecord(b[off:], place, g.seed)
		if !ok {
			continue
		}

		switch {
		case place != off: // no crash does that
			return g.corruptAt(l.end, "unreadable, and the record for offset %d is at %d", place, off)
		case r.kind == kindMark && r.index == uint64(l.end) && off > l.end: // Close's second mark
			clear(b[off : off+int64(size)])
		case r.kind == kindSeal:
			next := filepath.Join(l.cfg.Dir, segmentName(r.index))
			return &CorruptError{
				File:   next,
				Reason: fmt.Sprintf("the segment is missing; %s says that it follows", g.name),
			}
		case r.kind == kindMark && off > l.end,
			r.kind == kindCommit && len(r.a) == 16 && le.Uint64(r.a) > uint64(l.end)+recordHeaderSize:
			return g.corruptAt(l.end, "unreadable, though the record at offset %d shows that it was durable", off)
		case r.kind != kindMark:
			reach = off + int64(size)
		}
	}

	if !h.recycled { // unwritten space is all zeros
		end := max(reach, lengthWithoutZeros(b[:used]))
		mark := appendRawRecord(nil, l.end, g.seed, &rawRecord{kind: kindMark, prev: l.sum})
		if end > l.end+recordHeaderSize || string(b[l.end:max(end, l.end)]) != string(mark[:max(end, l.end)-l.end]) {
			reach = max(reach, end)
		}
	}

	if reach > l.end {
		l.report.Cut = append(l.report.Cut, Cut{File: g.name, Offset: l.end, Bytes: reach - l.end})
	}

	return nil
}

// lengthWithoutZeros returns the length of b without the zeros at its end, which can be most of a segment.
func lengthWithoutZeros(b []byte) int64 {
	var zeros [pageSize]byte
	for bytes.HasSuffix(b, zeros[:]) {
		b = b[:len(b)-pageSize]
	}
	return int64(len(bytes.TrimRight(b, "\x00")))
}
