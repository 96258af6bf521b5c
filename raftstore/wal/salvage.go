package wal

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
)

// Salvaged holds the records of a damaged log that can still be read.
type Salvaged struct {
	Records  []Record // consecutive, from the requested index up to the damage
	Stranded []Record // readable, but behind the damage; in order, perhaps with gaps
	Last     uint64   // the highest index of which there is evidence; damage at the log's end can hide higher ones
}

// Salvage reads a log that [Open] refuses with a [CorruptError]. Salvage loads the records into memory, starting at the
// index from, and changes no segment. Damage before that index loses no record, nor does damage between two consecutive
// records of one Term. Salvaged.Records may include part of an unacknowledged batch. A Raft node must not go on voting
// with the result, because the result may lack records that the node has acknowledged.
//
// Errors: ErrLocked, ErrVersion, the errors of the file system, and the errors of Open for the Config.
func Salvage(cfg Config, from uint64) (Salvaged, error) {
	if err := cfg.setDefaults(); err != nil {
		return Salvaged{}, err
	}
	s := salvager{from: max(from, 1)}
	if err := s.scanDirectory(cfg.FS, cfg.Dir); err != nil {
		return Salvaged{}, fmt.Errorf("wal: salvaging %s: %w", cfg.Dir, err)
	}
	return s.Salvaged, nil
}

// salvager replays single records instead of batches, and searches for the next valid one after damage.
type salvager struct {
	Salvaged
	from      uint64
	logID     uint64 // from the first readable header
	commitSum uint32 // of the last commit record, which the next segment's header repeats
	gap       bool   // something after the last of Records is unreadable, and may have been a truncation
}

func (s *salvager) scanDirectory(fs FS, dir string) (err error) {
	lock, err := fs.Lock(filepath.Join(dir, lockName))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()

	names, err := fs.List(dir)
	for _, name := range names {
		if seq, ok := parseSegmentName(name); ok && err == nil {
			err = s.scanSegment(fs, filepath.Join(dir, name), seq)
		}
	}

	return err
}

func (s *salvager) scanSegment(fs FS, name string, seq uint64) error {
	f, err := fs.Open(name)
	if err != nil {
		return fmt.Errorf("opening segment %d: %w", seq, err)
	}

	b, err := readSegmentFile(f, nil)
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("reading segment %d: %w", seq, err)
	}

	h, sum, err := decodeSegmentHeader(b, name)
	switch {
	case errors.Is(err, ErrVersion):
		return err
	case err == nil && h.seq == seq && (s.logID == 0 || s.logID == h.log):
		s.logID, s.gap = h.log, s.gap || h.prevSum != s.commitSum
		s.scanRecords(b, checksumSeed(h.id), sum)
	case err != nil && len(b) >= segmentHeaderSize: // the records' checksums tell whether the segment's ID has survived
		s.gap = true
		s.scanRecords(b, checksumSeed(le.Uint64(b[32:])), 0)
	}

	return nil
}

func (s *salvager) scanRecords(b []byte, seed, sum uint32) {
	for off := segmentHeaderSize; off < len(b); {
		r, size, ok := decodeRawRecord(b[off:], int64(off), seed)
		if !ok {
			off += 8
			continue
		}

		s.gap = s.gap || r.prev != sum
		off, sum = off+size, r.sum
		switch r.kind {
		case kindEntry:
			if !badIndex(r.index) {
				s.salvageEntry(r.toRecord())
			}
		case kindBack:
			s.endLogAt(r.index)
		case kindReset:
			s.endLogAt(0)
		case kindHead:
			s.endLogAt(r.term)
		case kindCommit:
			s.commitSum = r.sum
		case kindSeal:
			return
		}
	}
}

func (s *salvager) salvageEntry(r Record) {
	s.endLogAt(r.Index - 1)
	s.Last = r.Index
	switch n := len(s.Records); {
	case r.Index < s.from:
	case r.Index == s.from+uint64(n) && (n == 0 || !s.gap || s.Records[n-1].Term == r.Term):
		s.Records, s.gap = append(s.Records, r), false
	default:
		s.Stranded = append(s.Stranded, r)
	}
}

// endLogAt applies evidence that the log ended at last.
func (s *salvager) endLogAt(last uint64) {
	if last < s.Last {
		truncated := func(r Record) bool { return r.Index > last }
		s.Records, s.Stranded = slices.DeleteFunc(s.Records, truncated), slices.DeleteFunc(s.Stranded, truncated)
	}
	s.Last = last
}
