package wal

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
)

// The format: a segment is a header and records, all little-endian, all 8-byte aligned. DESIGN.md explains it.
const (
	magic             = "cpwal\r\n\x1a" // the line ending detects a copy made in text mode
	major             = 1
	minor             = 0
	segmentHeaderSize = 64
	recordHeaderSize  = 40
	suffix            = ".wal"
	spareName         = "spare.tmp"
	lockName          = "LOCK"
	maxBatch          = 1 << 30
)

// The record kinds. A reader may skip an unknown kind if its high bit is set.
const (
	kindEntry  = 1 + iota // a Record
	kindStable            // a named value: the body is key and value
	kindFront             // index is the first record that remains
	kindBack              // index is the last record that remains
	kindReset             // no record remains, index is the next (0: any)
	kindCommit            // the end of a batch
	kindMark              // proves that everything before it was durable
	kindSeal              // the segment ends here; index is the number of the next one, term its ID
	kindHead              // the state at the start of the segment: index is first, term is last, the body is next
	kindSkip   = 0x80
)

var (
	le         = binary.LittleEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// segmentHeader is the first 64 bytes of a segment.
type segmentHeader struct {
	log      uint64 // random: files of different logs do not mix
	seq      uint64 // 1, 2, 3 …; also the file's name
	id       uint64 // random; seeds every record's checksum, which invalidates leftovers in a recycled file
	prevID   uint64 // the segment before it
	prevEnd  uint32 // where that one's last batch ends, in units of 8 bytes
	prevSum  uint32 // the checksum of that one's last record
	recycled bool   // stale data, not zeros, follows the last batch
	size     int64  // the file's durable size at creation; 0 if unknown
}

func (h *segmentHeader) encode() []byte {
	b := make([]byte, segmentHeaderSize)
	copy(b, magic)
	le.PutUint16(b[8:], major)
	le.PutUint16(b[10:], minor)
	if h.recycled {
		b[12] = 1
	}

	le.PutUint64(b[16:], h.log)
	le.PutUint64(b[24:], h.seq)
	le.PutUint64(b[32:], h.id)
	le.PutUint64(b[40:], h.prevID)
	le.PutUint32(b[48:], h.prevEnd)
	le.PutUint32(b[52:], h.prevSum)
	le.PutUint32(b[56:], uint32(h.size/8))
	le.PutUint32(b[60:], crc32.Checksum(b[:60], castagnoli))
	return b
}

// decodeSegmentHeader returns the header and its checksum, with which the chain of records begins.
func decodeSegmentHeader(b []byte, file string) (h segmentHeader, sum uint32, err error) {
	if len(b) < segmentHeaderSize || string(b[:8]) != magic {
		return h, 0, &CorruptError{File: file, Reason: "this is not a log segment"}
	}

	if m := le.Uint16(b[8:]); m != major { // before the checksum: another version may put it elsewhere
		return h, 0, fmt.Errorf("%w: %s has version %d.%d, this program reads %d.x",
			ErrVersion, file, m, le.Uint16(b[10:]), major)
	}

	sum = le.Uint32(b[60:])
	if crc32.Checksum(b[:60], castagnoli) != sum {
		return h, 0, &CorruptError{File: file, Reason: "the header's checksum is wrong"}
	}

	return segmentHeader{
		log: le.Uint64(b[16:]), seq: le.Uint64(b[24:]), id: le.Uint64(b[32:]), prevID: le.Uint64(b[40:]),
		prevEnd: le.Uint32(b[48:]), prevSum: le.Uint32(b[52:]), recycled: b[12]&1 != 0,
		size: 8 * int64(le.Uint32(b[56:])),
	}, sum, nil
}

// rawRecord is the on-disk form of a record:
//
//	 0 uint32  checksum: CRC-32C of the segment's ID and of all that follows, padding too
//	 4 uint32  the checksum of the record before it
//	 8 uint32  its own offset, in units of 8 bytes
//	12 uint32  length of the body
//	16 uint32  how much of the body is its second part
//	20 uint8   kind, uint8 type of the entry, uint16 zero
//	24 uint64  index
//	32 uint64  term
//	40         the body, padded with zeros to a multiple of 8
//
// So a record can be checked alone, wherever it is found.
type rawRecord struct {
	sum, prev   uint32
	kind, typ   uint8
	index, term uint64
	a, b        []byte // the two parts of the body
}

func (r *rawRecord) toRecord() Record {
	return Record{Index: r.index, Term: r.term, Type: r.typ, Data: r.a, Extensions: r.b}
}

func alignTo8(n int) int { return (n + 7) &^ 7 }

// checksumSeed returns the initial checksum value for a segment's records.
func checksumSeed(id uint64) uint32 {
	return crc32.Checksum(le.AppendUint64(nil, id), castagnoli)
}

// appendRawRecord appends r to buf, which will be written at offset base. It sets r.sum.
func appendRawRecord(buf []byte, base int64, seed uint32, r *rawRecord) []byte {
	at, n := len(buf), len(r.a)+len(r.b)
	var h [recordHeaderSize]byte
	le.PutUint32(h[4:], r.prev)
	le.PutUint32(h[8:], uint32((base+int64(at))/8))
	le.PutUint32(h[12:], uint32(n))
	le.PutUint32(h[16:], uint32(len(r.b)))
	h[20], h[21] = r.kind, r.typ
	le.PutUint64(h[24:], r.index)
	le.PutUint64(h[32:], r.term)
	buf = append(append(append(buf, h[:]...), r.a...), r.b...)
	buf = append(buf, make([]byte, alignTo8(n)-n)...)
	r.sum = crc32.Update(seed, castagnoli, buf[at+4:])
	le.PutUint32(buf[at:], r.sum)
	return buf
}

// hasRecordKind is a quick test of whether a record's header can begin at b.
func hasRecordKind(b []byte) bool { return b[20] != 0 && b[22] == 0 && b[23] == 0 }

// decodeRawRecord parses the record at the start of b and returns its size. ok is false unless it is a complete, valid
// record that belongs to this segment at offset off. The bodies alias b.
func decodeRawRecord(b []byte, off int64, seed uint32) (r rawRecord, size int, ok bool) {
	if len(b) < recordHeaderSize || le.Uint32(b[8:]) != uint32(off/8) || !hasRecordKind(b) {
		return r, 0, false
	}

	n, ext := int64(le.Uint32(b[12:])), int64(le.Uint32(b[16:]))
	if ext > n || n > int64(len(b)-recordHeaderSize) {
		return r, 0, false
	}

	size = recordHeaderSize + alignTo8(int(n))
	if size > len(b) || crc32.Update(seed, castagnoli, b[4:size]) != le.Uint32(b) {
		return r, 0, false
	}

	body := b[recordHeaderSize : recordHeaderSize+n : recordHeaderSize+n]
	return rawRecord{
		sum:   le.Uint32(b),
		prev:  le.Uint32(b[4:]),
		kind:  b[20],
		typ:   b[21],
		index: le.Uint64(b[24:]),
		term:  le.Uint64(b[32:]),
		a:     body[: n-ext : n-ext],
		b:     body[n-ext:],
	}, size, true
}

// batch builds the bytes of one write at offset base. Each record's checksum covers that of the previous one.
type batch struct {
	buf   []byte
	base  int64
	seed  uint32
	sum   uint32 // of the last record
	count uint32
	start int64 // offset of its first record
}

func (b *batch) addRecord(r rawRecord) {
	r.prev = b.sum
	b.buf = appendRawRecord(b.buf, b.base, b.seed, &r)
	b.sum = r.sum
	b.count++
}

// begin starts the batch proper; what was added before (a mark) is not part of it.
func (b *batch) begin() { b.start, b.count = b.base+int64(len(b.buf)), 0 }

// addCommitRecord ends the batch. Replay ignores a batch without its commit record.
func (b *batch) addCommitRecord() {
	body := le.AppendUint64(nil, uint64(b.start))
	b.addRecord(rawRecord{kind: kindCommit, a: le.AppendUint64(body, uint64(b.count))})
}

func segmentName(seq uint64) string { return fmt.Sprintf("%016x%s", seq, suffix) }

func parseSegmentName(name string) (seq uint64, ok bool) {
	hex, is := strings.CutSuffix(name, suffix)
	if !is || len(hex) != 16 || strings.ToLower(hex) != hex {
		return 0, false
	}
	seq, err := strconv.ParseUint(hex, 16, 64)
	return seq, err == nil && seq > 0
}
