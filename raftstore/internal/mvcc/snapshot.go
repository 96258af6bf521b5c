package mvcc

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"math"
	"math/bits"
	"runtime"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// The format of a serialized state, which snapshot and backup files wrap:
//
//	8 bytes magic | uint16 major | uint16 minor | records…
//
// A record is a type, a uvarint length and a body. An unknown major version is refused; so is an unknown record
// type, unless its high bit says that it may be skipped. The last record has the CRC32C of all before it, so that
// a stream that was cut off or damaged never replaces a state.
const (
	stateMagic = "CPSTATE\n"
	stateMajor = 1
	stateMinor = 0

	recHead     = 1 // revision, floor, applied, term, leader term, sessions opened, leases granted
	recKey      = 2 // key, versions from old to new
	recLease    = 3
	recSession  = 4
	recEnd      = 5
	recSettings = 6 // entry version and settings; omitted at FirstVersion, which has no settings
	recReceipts = 7 // omitted while there are none, as before TicketVersion
	recExpiries = 8 // Version.Expiry of the versions in the recKey before it, from new to old; omitted if all are 0
	recSkip     = 0x80
	// Version.Run of the versions in the recKey before it, from new to old; omitted if all are 0.
	recRuns = recSkip | 1

	// A record holds a key's whole history, which only the settings bound, so it is written and read in pieces. A
	// corrupt length is harmless, because the buffer grows only as data arrives.
	maxRecord = min(1<<48, math.MaxInt/2)
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Frozen is an immutable copy of a state, for serializing or hashing.
type Frozen struct {
	keyspace
	leases   leaseTree
	sessions map[uint64]session
	receipts receiptTable
	head     [7]uint64
	settings [3]uint64
	cutoff   Time // the keys that are due then are left out
}

// Freeze copies the state in O(1), apart from the sessions and receipts.
func (s *State) Freeze() *Frozen {
	return &Frozen{
		keyspace: s.cloneKeyspace(),
		leases:   s.leases.Copy(),
		sessions: maps.Clone(s.sessions),
		receipts: s.receipts.clone(),
		head:     [7]uint64{s.rev, s.floor, s.applied, s.term, s.leaderTerm, s.opened, s.granted},
		settings: [3]uint64{uint64(s.format), uint64(s.quota), uint64(s.maxHistoryBytes)},
	}
}

// Freeze returns the state for a backup: without sessions, receipts and log positions.
func (v *View) Freeze() *Frozen {
	f := &Frozen{
		keyspace: v.keyspace, leases: v.leases,
		settings: [3]uint64{uint64(v.Version), v.Settings.Quota, v.Settings.History},
	}
	granted := uint64(0)
	v.leases.Scan(func(l Lease) bool { granted = max(granted, l.Serial); return true })
	f.head = [7]uint64{v.Rev, v.Floor, 0, 0, 0, 0, granted}
	return f
}

// KeepOnlyLiveKeys makes Write compact the state at its revision, and leave out the keys that are due at now.
func (f *Frozen) KeepOnlyLiveKeys(now Time) { f.head[1], f.cutoff = f.head[0], now }

// Rebase prepares the state to start a new log. It drops the sessions and receipts, and restores every lease's full
// TTL.
func (s *State) Rebase(index, term uint64) {
	s.sessions, s.opened, s.leaderTerm = map[uint64]session{}, 0, 0
	s.receipts = receiptTable{clients: map[uint64]*clientReceipts{}}
	s.applied, s.term = index, term
	var left []Lease
	s.leases.Scan(func(l Lease) bool { left = append(left, l); return true })
	for _, l := range left {
		l.Left = 0
		s.leases.Set(l)
	}
}

// Release drops the references to the state's memory. f must not be used afterwards.
func (f *Frozen) Release() { f.keyspace = keyspace{} }

// Write serializes the state. stop is polled; an error from it aborts the work.
func (f *Frozen) Write(out io.Writer, stop func() error) error {
	return f.writeRecords(out, true, stop)
}

// recordWriter writes records, each as its kind, the length of its body, and the body.
type recordWriter struct {
	*bufio.Writer
	head []byte
	body []byte // of the next record
}

func (w *recordWriter) writeRecord(kind byte) error {
	w.head = codec.AppendUint(append(w.head[:0], kind), uint64(len(w.body)))
	if _, err := w.Write(w.head); err != nil {
		return err
	}

	_, err := w.Write(w.body)
	return err
}

// writeNumbers writes a record whose body consists of 64-bit numbers.
func (w *recordWriter) writeNumbers(kind byte, numbers ...uint64) error {
	w.body = w.body[:0]
	for _, n := range numbers {
		w.body = codec.AppendUint64(w.body, n)
	}
	return w.writeRecord(kind)
}

func (f *Frozen) writeRecords(out io.Writer, withRuns bool, stop func() error) error {
	crc := crc32.New(castagnoli)
	w := &recordWriter{Writer: bufio.NewWriterSize(io.MultiWriter(out, crc), 64<<10)}

	hdr := binary.LittleEndian.AppendUint16([]byte(stateMagic), stateMajor)
	if _, err := w.Write(binary.LittleEndian.AppendUint16(hdr, stateMinor)); err != nil {
		return err
	}

	if err := w.writeNumbers(recHead, f.head[:]...); err != nil {
		return err
	}
	if f.settings[0] > FirstVersion {
		if err := w.writeNumbers(recSettings, f.settings[:]...); err != nil {
			return err
		}
	}

	if err := f.writeKeys(w, withRuns, stop); err != nil {
		return err
	}
	if err := f.writeLeases(w); err != nil {
		return err
	}

	for _, id := range slices.Sorted(maps.Keys(f.sessions)) {
		o := f.sessions[id]
		if err := w.writeNumbers(recSession, id, o.seq, o.index); err != nil {
			return err
		}
	}

	if len(f.receipts.clients) > 0 || f.receipts.forgotten > 0 {
		w.body = f.receipts.appendTo(w.body[:0])
		if err := w.writeRecord(recReceipts); err != nil {
			return err
		}
	}

	// The last record holds the checksum of all bytes before it, so they must have left the buffer.
	if err := w.Flush(); err != nil {
		return err
	}
	w.body = binary.LittleEndian.AppendUint32(w.body[:0], crc.Sum32())
	if err := w.writeRecord(recEnd); err != nil {
		return err
	}

	return w.Flush()
}

// writeKeys writes each key with its versions from the compaction floor on, and with withRuns also their runs.
func (f *Frozen) writeKeys(w *recordWriter, withRuns bool, stop func() error) (err error) {
	floor := f.head[1]
	scanned := 0
	var chain []Version // of one key, newest first

	f.keys.tree.Scan(func(it item) bool {
		scanned++
		if scanned%1024 == 0 {
			if err = stop(); err != nil {
				return false
			}
		}

		chain = chain[:0]
		for v := f.table.versionAt(it.ref); v != (Version{}); v = f.table.versionAt(v.previousRef()) {
			if v.Mod() >= floor || v.Exists() { // a tombstone below the floor carries no information
				chain = append(chain, f.bases.resolve(v))
			}
			if v.Mod() <= floor {
				break
			}
		}
		if len(chain) == 0 || chain[0].hasExpiry() && chain[0].Expiry() <= f.cutoff {
			return true
		}

		w.body, err = writeKey(w.Writer, w.body, chain)
		if err == nil {
			err = w.writeExpiries(chain)
		}
		if err != nil {
			return false
		}
		if !withRuns || !slices.ContainsFunc(chain, func(v Version) bool { return v.Run() != 0 && v.Mod() >= floor }) {
			return true
		}

		w.body = w.body[:0]
		for _, v := range chain {
			w.body = codec.AppendUint(w.body, uint64(v.Run()))
		}
		err = w.writeRecord(recRuns)
		return err == nil
	})

	runtime.KeepAlive(f.table)
	return err
}

func (w *recordWriter) writeExpiries(chain []Version) error {
	if !slices.ContainsFunc(chain, Version.hasExpiry) {
		return nil
	}

	w.body = w.body[:0]
	for _, v := range chain {
		w.body = codec.AppendUint(w.body, uint64(v.Expiry()))
	}
	return w.writeRecord(recExpiries)
}

func (f *Frozen) writeLeases(w *recordWriter) (err error) {
	f.leases.Scan(func(l Lease) bool {
		w.body = codec.AppendUint64(w.body[:0], uint64(l.ID))
		w.body = codec.AppendUint64(w.body, l.Serial)
		w.body = codec.AppendUint64(w.body, uint64(l.TTL))
		w.body = codec.AppendUint64(w.body, uint64(l.Left))
		w.body = codec.AppendString(w.body, l.Owner)

		err = w.writeRecord(recLease)
		return err == nil
	})
	return err
}

// recordPiece is the size in bytes at which a long recKey is passed on.
const recordPiece = 64 << 10

// writeKey writes the recKey of versions that go from new to old. It returns buf, for the next call.
func writeKey(w io.Writer, buf []byte, chain []Version) ([]byte, error) {
	key := chain[0].rawKey()
	size := uvarintLen(uint64(len(key))) + len(key) + uvarintLen(uint64(len(chain)))
	for _, v := range chain {
		size += 16 + uvarintLen(v.Count()) + uvarintLen(uint64(v.Lease())) + uvarintLen(uint64(v.valueLen())) +
			v.valueLen()
	}

	buf = codec.AppendUint(append(buf[:0], recKey), uint64(size))
	buf = codec.AppendUint(codec.AppendString(buf, key), uint64(len(chain)))
	for i, v := range slices.Backward(chain) {
		buf = codec.AppendUint64(codec.AppendUint64(buf, v.Create()), v.Mod())
		buf = codec.AppendUint(codec.AppendUint(buf, v.Count()), uint64(v.Lease()))
		buf = v.appendValue(codec.AppendUint(buf, uint64(v.valueLen())))
		if i == 0 || len(buf) >= recordPiece {
			if _, err := w.Write(buf); err != nil {
				return buf, err
			}
			buf = buf[:0]
		}
	}

	return buf, nil
}

func uvarintLen(n uint64) int { return (bits.Len64(n|1) + 6) / 7 }

// recordReader buffers a serialized state, so that what is decoded at once is contiguous, and checksums it.
type recordReader struct {
	in        io.Reader
	buf       []byte
	from, end int    // buf[from:end] is not consumed yet
	summed    int    // buf[:summed] is included in crc
	crc       uint32 // running checksum
}

// consumedChecksum returns the checksum of all consumed bytes.
func (s *recordReader) consumedChecksum() uint32 {
	s.crc = crc32.Update(s.crc, castagnoli, s.buf[s.summed:s.from])
	s.summed = s.from
	return s.crc
}

// fillBuffer reads until n unconsumed bytes are buffered.
func (s *recordReader) fillBuffer(n int) error {
	for s.end-s.from < n {
		if s.end == len(s.buf) {
			s.consumedChecksum()
			rest := s.buf[s.from:s.end]
			if len(rest) > len(s.buf)/2 { // grow with the data, not by a length that may be corrupt
				s.buf = make([]byte, 2*len(s.buf))
			}
			s.from, s.summed, s.end = 0, 0, copy(s.buf, rest)
		}

		k, err := s.in.Read(s.buf[s.end:])
		s.end += k
		if err != nil && s.end-s.from < n {
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return err
		}
	}

	return nil
}

// consumeBytes returns the next n bytes, which are valid until the next read.
func (s *recordReader) consumeBytes(n int) ([]byte, error) {
	if err := s.fillBuffer(n); err != nil {
		return nil, err
	}
	b := s.buf[s.from : s.from+n : s.from+n]
	s.from += n
	return b, nil
}

// recordBody decodes a record, of which it may have only a piece.
type recordBody struct {
	codec.Decoder
	in   *recordReader
	left int // bytes of the record that follow the piece
}

// need makes the piece hold the next n bytes, or the rest of the record. What was decoded before is then no longer
// valid.
func (b *recordBody) need(n uint64) {
	if b.left > 0 && uint64(len(b.B)) < n && b.Err == nil {
		b.readPiece(n)
	}
}

func (b *recordBody) readPiece(n uint64) {
	rest := len(b.B) + b.left
	size := int(min(max(n, recordPiece), uint64(rest)))
	b.in.from -= len(b.B)
	b.B, b.Err = b.in.consumeBytes(size)
	b.left = rest - size
}

// longBlob is Blob for what may go beyond the piece. Its length must be in the piece.
func (b *recordBody) longBlob() []byte {
	n := b.Uint()
	b.need(n)
	return b.Bytes(n)
}

// nextRecord returns the type and the size of the body of the next record.
func (s *recordReader) nextRecord() (kind byte, size int, err error) {
	if err := s.fillBuffer(2); err != nil { // the size of the smallest record
		return 0, 0, err
	}

	kind = s.buf[s.from]
	for i := 2; ; i++ {
		if s.buf[s.from+i-1] < 0x80 || i > binary.MaxVarintLen64 {
			size, k := binary.Uvarint(s.buf[s.from+1 : s.from+i])
			if k <= 0 || size > maxRecord {
				return 0, 0, codec.ErrMalformed
			}
			s.from += i
			return kind, int(size), nil
		}

		if err := s.fillBuffer(i + 1); err != nil {
			return 0, 0, err
		}
	}
}

// ErrDamaged means that a serialized state is corrupt or truncated.
var ErrDamaged = errors.New("damaged state")

// Read restores a state that Frozen.Write serialized. stop is polled; an error from it aborts the work.
func Read(in io.Reader, stop func() error) (*State, error) { return readStateInto(New(), in, stop) }

func readStateInto(s *State, r io.Reader, stop func() error) (*State, error) {
	in := &recordReader{in: r, buf: make([]byte, 256<<10)}
	if err := in.readStateHeader(); err != nil {
		return nil, err
	}

	stopAllocating := s.arena.mem.allocateAhead()
	defer stopAllocating()

	var sorted []ref // each key's newest record
	for n := 0; ; n++ {
		if n%1024 == 0 {
			if err := stop(); err != nil {
				return nil, err
			}
		}

		// The checksum in the last record covers the bytes before that record.
		sum := uint32(0)
		if err := in.fillBuffer(1); err == nil && in.buf[in.from] == recEnd {
			sum = in.consumedChecksum()
		}

		// A key's record can be large, and is read in pieces. Every other record is read whole.
		kind, size, err := in.nextRecord()
		body := recordBody{in: in, left: size}
		body.need(1)
		if kind != recKey {
			body.need(uint64(size))
		}
		if err := cmp.Or(err, body.Err); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
		}

		d := &body.Decoder
		switch {
		case (kind == recHead) != (n == 0):
			return nil, fmt.Errorf("%w: the head is not the first record", ErrDamaged)
		case kind == recHead:
			for _, v := range []*uint64{&s.rev, &s.floor, &s.applied, &s.term, &s.leaderTerm, &s.opened, &s.granted} {
				*v = d.Uint64()
			}
		case kind == recSettings:
			if err := s.readSettings(d); err != nil {
				return nil, err
			}
		case kind == recKey:
			sorted = s.readKey(&body, sorted)
		case kind == recExpiries:
			s.readExpiries(d, sorted)
		case kind == recRuns:
			s.readRuns(d, sorted)
		case kind == recReceipts:
			s.receipts = decodeReceipts(d)
		case kind == recLease:
			s.leases.Set(Lease{
				ID:     int64(d.Uint64()),
				Serial: d.Uint64(),
				TTL:    time.Duration(d.Uint64()),
				Left:   time.Duration(d.Uint64()),
				Owner:  d.Text(),
			})
		case kind == recSession:
			s.sessions[d.Uint64()] = session{d.Uint64(), d.Uint64()}
		case kind == recEnd:
			if size != 4 || binary.LittleEndian.Uint32(d.B) != sum {
				return nil, fmt.Errorf("%w: checksum", ErrDamaged)
			}
			s.finishRestore(sorted)
			return s, nil
		case kind&recSkip != 0:
			continue
		default:
			return nil, fmt.Errorf("%w: state with records of type %d", ErrVersion, kind)
		}

		if err := d.End(); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
		}
	}
}

// readStateHeader consumes the magic and the format version, and checks both.
func (s *recordReader) readStateHeader() error {
	head, err := s.consumeBytes(12)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}

	if string(head[:8]) != stateMagic {
		return fmt.Errorf("%w: no magic", ErrDamaged)
	}
	if v := binary.LittleEndian.Uint16(head[8:]); v != stateMajor {
		return fmt.Errorf("%w: state of version %d", ErrVersion, v)
	}

	return nil
}

// readSettings applies a record of type recSettings. A value that is out of range fails d.
func (s *State) readSettings(d *codec.Decoder) error {
	version := d.Uint64()
	c := Settings{Quota: d.Uint64(), History: d.Uint64()}
	if version > EntryVersion {
		return fmt.Errorf("%w: state of a cluster whose entries are of version %d", ErrVersion, version)
	}
	if c.History < minHistory || c.History > maxSetting || c.Quota > maxSetting {
		d.Fail()
	}

	s.format = uint16(version)
	s.applySettings(c)
	return nil
}

// readKey stores a key's versions and appends the newest to sorted, whose keys it must follow.
func (s *State) readKey(d *recordBody, sorted []ref) []ref {
	const maxNumbers = 16 + 3*binary.MaxVarintLen64 // bytes before a value
	d.need(maxNumbers)

	key := d.longBlob()
	if d.left > 0 {
		key = slices.Clone(key)
	}

	d.need(maxNumbers)
	n := d.Uint()

	var newest Version
	var at, previousKey ref
	if len(sorted) > 0 {
		previousKey = sorted[len(sorted)-1]
	}

	for range n {
		d.need(maxNumbers)
		create, mod, count, lease := d.Uint64(), d.Uint64(), d.Uint(), int64(d.Uint())
		value := d.longBlob()

		if d.Err != nil || count > maxCount || newest.Mod() >= mod || mod < s.floor && (at != 0 || count == 0) {
			d.Fail()
			return nil
		}

		r := storeRecord(&s.arena, at, mod, create, count, lease, key, s.shareRestoredValue(value, newest, previousKey))
		at, newest = r, s.versionAt(r)
		if mod >= s.floor {
			s.log = append(s.log, r)
		}

		if mod == s.floor {
			s.atFloor++
		} else if mod > s.floor {
			s.historyBytes += newest.accountedSize()
		}
	}

	if at == 0 || d.left > 0 || previousKey != 0 && s.versionAt(previousKey).compareKey(newest) >= 0 {
		d.Fail()
		return nil
	}

	if newest.Exists() {
		s.live++
		s.bytes += int64(newest.keyLen() + newest.valueLen())
		if id := newest.Lease(); id != 0 {
			s.attached.tree.setRef(leasePosition(s.arena.table, id, string(key)), at)
		}
	}

	if len(sorted) == cap(sorted) { // append would grow it by only a quarter
		sorted = slices.Grow(sorted, len(sorted))
	}

	return append(sorted, at)
}

// readRuns completes the versions of the last key in sorted.
func (s *State) readRuns(d *codec.Decoder, sorted []ref) {
	if len(sorted) == 0 {
		d.Fail()
		return
	}
	for at := sorted[len(sorted)-1]; at != 0; at = s.versionAt(at).previousRef() {
		s.versionAt(at).setRun(uint16(d.Uint()))
	}
}

// readExpiries completes the versions of the last key in sorted.
func (s *State) readExpiries(d *codec.Decoder, sorted []ref) {
	if len(sorted) == 0 {
		d.Fail()
		return
	}

	newest := sorted[len(sorted)-1]
	for at := newest; at != 0; at = s.versionAt(at).previousRef() {
		v, expiry := s.versionAt(at), Time(d.Uint())
		if expiry == 0 {
			continue
		}
		if expiry > MaxTime || !v.Exists() || v.Lease() != 0 || v.hasExpiry() {
			d.Fail()
			return
		}

		v.setExpiry(expiry)
		if at == newest {
			s.expiring.setRef(expiryPosition(s.arena.table, expiry, v.Key()), at)
		}
	}
}

// finishRestore sorts the history and indexes the keys after the last record.
func (s *State) finishRestore(sorted []ref) {
	type change struct {
		mod      uint64
		keyOrder int
		ref      ref
	}

	changes := make([]change, len(s.log)) // so that comparisons need not load the records
	for i, r := range s.log {
		changes[i] = change{s.versionAt(r).Mod(), i, r}
	}

	slices.SortFunc(changes, func(a, b change) int { return cmp.Or(cmp.Compare(a.mod, b.mod), a.keyOrder-b.keyOrder) })
	for i, c := range changes {
		s.log[i] = c.ref
	}

	s.keys = buildKeyIndex(s.arena.table, sorted)
}
