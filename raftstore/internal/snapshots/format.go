package snapshots

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"strings"

	"github.com/hashicorp/raft"
)

// A snapshot is one file: a header with Raft's metadata, blocks, and a trailer, each with a checksum. A block's
// checksum covers that of the previous block, which detects missing and reordered blocks. The file gets its final name
// only once it is durable, so an unreadable snapshot means corruption, never a crash. Reading takes one pass and
// verifies each block before returning any of it.
const (
	magic           = "cpsnap\r\n"
	endMagic        = "cpsnapok"
	major           = 1
	minor           = 0
	suffix          = ".snap"
	tempSuffix      = ".snap.tmp"
	retainCount     = 2
	blockSize       = 256 << 10
	writebackEvery  = 1 << 20 // bytes between starts of writeback; one large flush would stall the log's writes
	syncEvery       = 8 << 20 // bytes between syncs, for files without StartSync
	fixedHeaderSize = 48      // bytes of the header before the servers
	trailerSize     = 32
	maxHeaderSize   = 1 << 20
	blockHeaderSize = 8
)

var (
	le         = binary.LittleEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// snapshotID identifies a snapshot. With suffix, it is the file name.
type snapshotID struct{ index, term, n uint64 }

func (id snapshotID) String() string { return fmt.Sprintf("%016x-%016x-%08x", id.index, id.term, id.n) }

func parseSnapshotName(name string) (id snapshotID, ok bool) {
	base, ok := strings.CutSuffix(name, suffix)
	if !ok {
		return id, false
	}
	if n, err := fmt.Sscanf(base, "%x-%x-%x", &id.index, &id.term, &id.n); n != 3 || err != nil {
		return id, false
	}
	return id, id.String() == base
}

// encodeSnapshotHeader encodes: magic, uint16 major, uint16 minor, uint32 length of the header, uint64 index, term,
// index of the configuration, uint32 Raft's version, uint32 number of servers; for each its suffrage (a byte), ID and
// address (uint16 length, bytes); uint32 checksum.
func encodeSnapshotHeader(m *raft.SnapshotMeta) ([]byte, error) {
	b := make([]byte, fixedHeaderSize)
	copy(b, magic)
	le.PutUint16(b[8:], major)
	le.PutUint16(b[10:], minor)
	le.PutUint64(b[16:], m.Index)
	le.PutUint64(b[24:], m.Term)
	le.PutUint64(b[32:], m.ConfigurationIndex)
	le.PutUint32(b[40:], uint32(m.Version))
	le.PutUint32(b[44:], uint32(len(m.Configuration.Servers)))

	for _, v := range m.Configuration.Servers {
		if len(v.ID) > 1<<16-1 || len(v.Address) > 1<<16-1 {
			return nil, fmt.Errorf("server %.20q: name or address is longer than 65535 bytes", v.ID)
		}
		b = append(b, byte(v.Suffrage))
		b = append(le.AppendUint16(b, uint16(len(v.ID))), v.ID...)
		b = append(le.AppendUint16(b, uint16(len(v.Address))), v.Address...)
	}

	if len(b)+4 > maxHeaderSize {
		return nil, errors.New("the configuration is too large")
	}

	le.PutUint32(b[12:], uint32(len(b)+4))
	return le.AppendUint32(b, crc32.Checksum(b, castagnoli)), nil
}

// decodeSnapshotHeader parses the header at the start of b and returns its size. ok is false if it is invalid.
func decodeSnapshotHeader(b []byte) (m raft.SnapshotMeta, size int, ok bool) {
	if len(b) < fixedHeaderSize+4 || string(b[:8]) != magic {
		return m, 0, false
	}

	n := le.Uint32(b[12:])
	if n < fixedHeaderSize+4 || int64(n) > int64(len(b)) || crc32.Checksum(b[:n-4], castagnoli) != le.Uint32(b[n-4:]) {
		return m, 0, false
	}

	m.Index, m.Term, m.ConfigurationIndex = le.Uint64(b[16:]), le.Uint64(b[24:]), le.Uint64(b[32:])
	m.Version = raft.SnapshotVersion(le.Uint32(b[40:]))

	rest := b[fixedHeaderSize : n-4]
	text := func() string {
		if len(rest) < 2 || int(le.Uint16(rest)) > len(rest)-2 {
			ok = false
			return ""
		}
		n := 2 + int(le.Uint16(rest))
		t := string(rest[2:n])
		rest = rest[n:]
		return t
	}

	ok = true
	for i := le.Uint32(b[44:]); i > 0 && ok; i-- {
		if len(rest) == 0 {
			return m, 0, false
		}
		v := raft.Server{Suffrage: raft.ServerSuffrage(rest[0])}
		rest = rest[1:]
		v.ID, v.Address = raft.ServerID(text()), raft.ServerAddress(text())
		m.Configuration.Servers = append(m.Configuration.Servers, v)
	}

	return m, int(n), ok && len(rest) == 0
}

// chainChecksum returns the checksum of a block, which covers its length and the previous checksum.
func chainChecksum(prev uint32, data []byte) uint32 {
	var h [8]byte
	le.PutUint32(h[:], prev)
	le.PutUint32(h[4:], uint32(len(data)))
	return crc32.Update(crc32.Checksum(h[:], castagnoli), castagnoli, data)
}
