package wal

import "path/filepath"

// WithIDs returns a Config whose log takes its IDs from f.
func (c Config) WithIDs(f func() uint64) Config { c.ids = f; return c }

// Rec is a raw record, which need not be valid.
type Rec struct {
	Kind, Type  uint8
	Index, Term uint64
	A, B        []byte
}

// The kinds, for tests.
const (
	KindEntry  = kindEntry
	KindStable = kindStable
	KindFront  = kindFront
	KindBack   = kindBack
	KindReset  = kindReset
	KindHead   = kindHead
	KindSkip   = kindSkip
	MarkSize   = recordHeaderSize
)

// BuildSegment encodes the batches as a segment with correct checksums, without validating them.
func BuildSegment(batches ...[]Rec) []byte {
	h := segmentHeader{log: 0x1111, seq: 1, id: 0x2222}
	buf := h.encode()

	b := batch{buf: buf, base: 0, seed: checksumSeed(h.id), sum: le.Uint32(buf[60:])}
	for i, recs := range batches {
		if i > 0 {
			b.addRecord(rawRecord{kind: kindMark})
		}
		b.begin()
		for _, r := range recs {
			b.addRecord(rawRecord{kind: r.Kind, typ: r.Type, index: r.Index, term: r.Term, a: r.A, b: r.B})
		}
		b.addCommitRecord()
	}

	b.addRecord(rawRecord{kind: kindMark})
	return b.buf
}

// SegmentPath is the path of a segment.
func SegmentPath(dir string, seq uint64) string { return filepath.Join(dir, segmentName(seq)) }

// Mark writes the mark, as an idle log does.
func (l *Log) Mark() error {
	if err := l.acquireWriter(); err != nil {
		return err
	}
	defer l.releaseWriter()
	return l.writeMark()
}

// End is where the last batch of the newest segment ends.
func (l *Log) End() int64 {
	<-l.writer
	defer l.releaseWriter()
	return l.end
}

// ReservingFS makes the new files of a simulated disk able to reserve space, by growing without a write.
type ReservingFS struct{ FS }

func (r ReservingFS) Create(name string) (File, error) {
	f, err := r.FS.Create(name)
	if err != nil {
		return nil, err
	}
	return reservingFile{f}, nil
}

type reservingFile struct{ File }

func (f reservingFile) reserveSpace(size int64) error { return f.Truncate(size) }
