package snapshots

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// A backup is written and read sequentially, in one pass:
//
//	8 bytes magic | uint16 major | uint16 minor | uint32 length of the records | records… | uint32 checksum
//	blocks: uint32 length, not 0 | uint32 checksum | data
//	uint32 0 | uint32 checksum | uint64 bytes of all blocks
//
// A record is a type, a uvarint length and a body; an unknown type is refused, unless its high bit says that it may be
// skipped. Each checksum is a CRC32C that covers the one before it, which detects missing and reordered blocks.
const (
	backupMagic = "CPBACKUP"
	backupMajor = 1
	backupMinor = 0

	recCluster  = 1 // name, 16 bytes ID
	recNode     = 2 // name
	recRevision = 3 // revision, number of keys
	recTime     = 4 // nanoseconds since 1970
	recSkip     = 0x80

	recLocal = recSkip | 5 // no body; present if no quorum has confirmed the state

	backupFixedHeader = 16
	backupMaxHeader   = 64 << 10
)

// BackupMeta is the header of a backup.
type BackupMeta struct {
	Cluster   string // name
	ClusterID [16]byte
	Node      string // the node that wrote the backup
	Revision  uint64
	Keys      uint64
	Time      int64 // nanoseconds since 1970, by that node's clock
	Local     bool  // no quorum has confirmed the state
}

// WriteBackup writes a backup to w. state writes the payload.
func WriteBackup(w io.Writer, m BackupMeta, state func(io.Writer) error) error {
	head := le.AppendUint16(le.AppendUint16([]byte(backupMagic), backupMajor), backupMinor)
	var recs []byte
	record := func(kind byte, body []byte) { recs = codec.AppendString(append(recs, kind), body) }
	record(recCluster, append(codec.AppendString(nil, m.Cluster), m.ClusterID[:]...))
	record(recNode, codec.AppendString(nil, m.Node))
	record(recRevision, codec.AppendUint64(codec.AppendUint64(nil, m.Revision), m.Keys))
	record(recTime, codec.AppendUint64(nil, uint64(m.Time)))
	if m.Local {
		record(recLocal, nil)
	}
	head = append(le.AppendUint32(head, uint32(len(recs))), recs...)

	b := &backupWriter{w: w, sum: crc32.Checksum(head, castagnoli), buf: make([]byte, 8, 8+blockSize)}
	if _, err := w.Write(le.AppendUint32(head, b.sum)); err != nil {
		return fmt.Errorf("writing the header of the backup: %w", err)
	}
	if err := state(b); err != nil {
		return err
	}

	return b.writeTrailer()
}

// backupWriter splits a stream into checksummed blocks.
type backupWriter struct {
	w     io.Writer
	sum   uint32
	total uint64
	buf   []byte // the block being filled, with room for its header
}

func (b *backupWriter) Write(p []byte) (n int, err error) {
	for len(p) > 0 {
		part := p[:min(len(p), cap(b.buf)-len(b.buf))]
		b.buf = append(b.buf, part...)
		n, p = n+len(part), p[len(part):]
		if len(b.buf) == cap(b.buf) {
			if err := b.flushBlock(); err != nil {
				return n, err
			}
		}
	}

	return n, nil
}

func (b *backupWriter) flushBlock() error {
	data := b.buf[8:]
	if len(data) == 0 {
		return nil
	}

	b.sum = chainChecksum(b.sum, data)
	le.PutUint32(b.buf, uint32(len(data)))
	le.PutUint32(b.buf[4:], b.sum)
	b.total += uint64(len(data))
	_, err := b.w.Write(b.buf)
	b.buf = b.buf[:8]
	if err != nil {
		return fmt.Errorf("writing a block of the backup: %w", err)
	}

	return nil
}

func (b *backupWriter) writeTrailer() error {
	if err := b.flushBlock(); err != nil {
		return err
	}

	total := le.AppendUint64(nil, b.total)
	trailer := le.AppendUint32(nil, 0)
	trailer = le.AppendUint32(trailer, chainChecksum(b.sum, total))
	if _, err := b.w.Write(append(trailer, total...)); err != nil {
		return fmt.Errorf("writing the trailer of the backup: %w", err)
	}

	return nil
}

// readBackup reads a backup and passes its payload to state, which must read it to the end. Each block is verified
// before state sees any of it. Truncation is detected only at the end, so the payload must not be used until readBackup
// returns nil. Errors: a *wal.CorruptError, wal.ErrVersion, and those of r and state.
func readBackup(r io.Reader, state func(io.Reader) error) (BackupMeta, error) {
	b := &backupReader{r: r}
	m, err := b.readHeader()
	if err != nil {
		return m, err
	}

	if err := state(b); err != nil {
		return m, err
	}

	// Only the trailer and the end of the file may follow the payload.
	if n, err := io.Copy(io.Discard, b); err != nil {
		return m, err
	} else if n > 0 {
		return m, b.corruptError("the state has bytes after its end")
	}

	if n, err := r.Read(make([]byte, 1)); n > 0 {
		return m, b.corruptError("there are bytes after the end")
	} else if err != nil && !errors.Is(err, io.EOF) {
		return m, err
	}

	return m, nil
}

type backupReader struct {
	r     io.Reader
	off   int64
	sum   uint32
	total uint64
	buf   []byte
	rest  []byte // unread part of the current block
	err   error
}

func (b *backupReader) corruptError(reason string) error {
	return &wal.CorruptError{File: "backup", Offset: b.off, Reason: reason}
}

// readFull reads exactly n bytes into the buffer.
func (b *backupReader) readFull(n int) ([]byte, error) {
	if cap(b.buf) < n {
		b.buf = make([]byte, n)
	}

	buf := b.buf[:n]
	if _, err := io.ReadFull(b.r, buf); errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, b.corruptError("the file is truncated")
	} else if err != nil {
		return nil, err
	}

	return buf, nil
}

func (b *backupReader) readHeader() (m BackupMeta, err error) {
	fixed, err := b.readFull(backupFixedHeader)
	if err != nil {
		return m, err
	}
	if string(fixed[:8]) != backupMagic {
		return m, b.corruptError("it is not a backup")
	}

	if v := le.Uint16(fixed[8:]); v != backupMajor {
		return m, fmt.Errorf("%w: a backup of version %d.%d, this program reads %d.x",
			wal.ErrVersion, v, le.Uint16(fixed[10:]), backupMajor)
	}

	n := le.Uint32(fixed[12:])
	if n > backupMaxHeader {
		return m, b.corruptError("its header is too long")
	}

	b.sum = crc32.Checksum(fixed, castagnoli)
	recs, err := b.readFull(int(n) + 4)
	if err != nil {
		return m, err
	}

	b.sum = crc32.Update(b.sum, castagnoli, recs[:n])
	if b.sum != le.Uint32(recs[n:]) {
		return m, b.corruptError("the header's checksum is wrong")
	}

	d := &codec.Decoder{B: recs[:n]}
	for d.Err == nil && len(d.B) > 0 {
		kind := d.Byte()
		body := &codec.Decoder{B: d.Blob()}
		switch {
		case kind == recCluster:
			m.Cluster = body.Text()
			copy(m.ClusterID[:], body.Bytes(16))
		case kind == recNode:
			m.Node = body.Text()
		case kind == recRevision:
			m.Revision, m.Keys = body.Uint64(), body.Uint64()
		case kind == recTime:
			m.Time = int64(body.Uint64())
		case kind == recLocal:
			m.Local = true
		case kind&recSkip != 0:
			continue
		default:
			return m, fmt.Errorf("%w: the backup header has a record of type %d", wal.ErrVersion, kind)
		}

		if body.End() != nil {
			d.Fail()
		}
	}

	if d.Err != nil {
		return m, b.corruptError("the header is malformed")
	}

	b.off = int64(backupFixedHeader) + int64(n) + 4
	return m, nil
}

func (b *backupReader) Read(p []byte) (int, error) {
	if len(b.rest) == 0 && b.err == nil {
		b.err = b.readBlock()
	}
	if len(b.rest) == 0 {
		return 0, b.err
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	return n, nil
}

// readBlock reads and verifies the next block. It returns io.EOF after the last one.
func (b *backupReader) readBlock() error {
	head, err := b.readFull(8)
	if err != nil {
		return err
	}

	n, sum := le.Uint32(head), le.Uint32(head[4:])
	last := n == 0
	if last {
		n = 8
	}
	if n > blockSize {
		return b.corruptError("a block's length is wrong")
	}

	data, err := b.readFull(int(n))
	if err != nil {
		return err
	}

	b.sum = chainChecksum(b.sum, data)
	if b.sum != sum {
		return b.corruptError("a block's checksum is wrong")
	}

	b.off += int64(8 + n)
	if last {
		if le.Uint64(data) != b.total {
			return b.corruptError("blocks are missing")
		}
		return io.EOF
	}

	b.total += uint64(n)
	b.rest = data
	return nil
}

// LoadBackup reads a whole backup into a new state. Errors: a *wal.CorruptError, wal.ErrVersion, and those of r.
func LoadBackup(r io.Reader) (m BackupMeta, st *mvcc.State, err error) {
	m, err = readBackup(r, func(r io.Reader) (err error) {
		st, err = mvcc.Read(r, func() error { return nil })
		return err
	})

	switch {
	case errors.Is(err, mvcc.ErrVersion):
		err = errors.Join(wal.ErrVersion, err)
	case errors.Is(err, mvcc.ErrDamaged) && !errors.As(err, new(*wal.CorruptError)):
		err = &wal.CorruptError{File: "backup", Reason: err.Error()} // the checksums match, so it was written damaged
	}

	return m, st, err
}
