package snapshots

import (
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// snapshotReader reads one snapshot. Raft uses it from one goroutine.
type snapshotReader struct {
	s     *Store
	name  string
	file  wal.File
	meta  raft.SnapshotMeta
	off   int64 // of the next block
	end   int64 // of the trailer
	sum   uint32
	last  uint32 // the last block's checksum, according to the trailer
	total int64

	ahead    chan []byte // verified blocks from readAhead; nil until the first Read
	stop     chan struct{}
	aheadErr error  // why ahead was closed
	rest     []byte // unread part of the current block
	err      error
	closed   bool
}

// openReader opens a snapshot and checks its header and trailer.
func (s *Store) openReader(id string) (_ *snapshotReader, err error) {
	name := s.snapshotPath(id)
	f, err := s.fs.Open(name)
	if err != nil {
		return nil, err
	}

	defer func() {
		if err != nil {
			_ = f.Close()
		}
	}()

	size, err := f.Size()
	if err != nil {
		return nil, err
	}

	r := &snapshotReader{s: s, name: name, file: f, end: size - trailerSize}
	head := make([]byte, min(size, maxHeaderSize, 4096))
	if _, err := f.ReadAt(head, 0); err != nil {
		return nil, fmt.Errorf("reading the header of snapshot %s: %w", id, err)
	}

	if len(head) >= fixedHeaderSize {
		if v := le.Uint16(head[8:]); string(head[:8]) == magic && v != major {
			return nil, fmt.Errorf("%w: snapshot %s has version %d.%d, this program reads %d.x",
				wal.ErrVersion, name, v,
				le.Uint16(head[10:]), major)
		}

		if n := int64(le.Uint32(head[12:])); n > int64(len(head)) && n <= min(size, maxHeaderSize) {
			head = make([]byte, n)
			if _, err := f.ReadAt(head, 0); err != nil {
				return nil, fmt.Errorf("reading the header of snapshot %s: %w", id, err)
			}
		}
	}

	meta, n, ok := decodeSnapshotHeader(head)
	if !ok || r.end < int64(n) {
		return nil, s.recordCorruption(name, 0, "the header is unreadable")
	}

	if want, _ := parseSnapshotName(id + suffix); want.index != meta.Index || want.term != meta.Term {
		return nil, s.recordCorruption(name, 0, "the header does not match the file name")
	}

	var t [trailerSize]byte
	if _, err := f.ReadAt(t[:], r.end); err != nil {
		return nil, fmt.Errorf("reading the trailer of snapshot %s: %w", id, err)
	}

	if le.Uint32(t[:]) != 0 || string(t[16:24]) != endMagic || crc32.Checksum(t[:28], castagnoli) != le.Uint32(t[28:]) {
		return nil, s.recordCorruption(name, r.end, "the trailer is unreadable")
	}

	r.meta, r.off, r.sum = meta, int64(n), le.Uint32(head[n-4:])
	r.last, r.meta.Size, r.meta.ID = le.Uint32(t[4:]), int64(le.Uint64(t[8:])), id
	return r, nil
}

func (r *snapshotReader) Read(p []byte) (int, error) {
	if r.ahead == nil && r.err == nil {
		r.ahead, r.stop = make(chan []byte), make(chan struct{})
		go r.readAhead() // Close waits for it
	}

	if len(r.rest) == 0 && r.err == nil {
		var more bool
		r.rest, more = <-r.ahead
		if !more {
			r.err = r.aheadErr
		}
	}

	if len(r.rest) == 0 {
		return 0, r.err
	}

	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// readAhead alternates between two buffers: when Read receives a block, it has finished with the previous one.
func (r *snapshotReader) readAhead() {
	defer close(r.ahead)
	var bufs [2][]byte
	for i := range bufs {
		bufs[i] = make([]byte, min(blockHeaderSize+blockSize, r.end-r.off))
	}

	for i := 0; ; i = 1 - i {
		var data []byte
		data, r.aheadErr = r.readBlock(bufs[i])
		if r.aheadErr != nil {
			return
		}

		select {
		case r.ahead <- data:
		case <-r.stop:
			return
		}
	}
}

func (r *snapshotReader) readBlock(buf []byte) ([]byte, error) {
	if r.off == r.end {
		if r.sum != r.last || r.total != r.meta.Size {
			return nil, r.s.recordCorruption(r.name, r.off, "blocks are missing")
		}
		return nil, io.EOF
	}

	if r.end-r.off <= blockHeaderSize {
		return nil, r.s.recordCorruption(r.name, r.off, "a block is cut short")
	}

	b := buf[:min(int64(len(buf)), r.end-r.off)] // the block, and perhaps some of the next: one read
	if _, err := r.file.ReadAt(b, r.off); err != nil {
		return nil, fmt.Errorf("snapshots: reading: %w", err)
	}

	n := le.Uint32(b)
	if n == 0 || int64(n) > int64(len(b)-blockHeaderSize) {
		return nil, r.s.recordCorruption(r.name, r.off, "a block's length is wrong")
	}

	data := b[blockHeaderSize : blockHeaderSize+n]
	r.sum = chainChecksum(r.sum, data)
	if r.sum != le.Uint32(b[4:]) {
		return nil, r.s.recordCorruption(r.name, r.off, "a block's checksum is wrong")
	}

	r.off += blockHeaderSize + int64(n)
	r.total += int64(n)
	return data, nil
}

func (r *snapshotReader) Close() error {
	if r.closed {
		return nil
	}

	r.closed = true
	r.rest, r.err = nil, fs.ErrClosed
	if r.ahead != nil {
		close(r.stop)
		for range r.ahead { // wait for readAhead to exit
		}
	}

	err := r.file.Close()
	r.s.releaseReader(r.meta.ID)
	return err
}
