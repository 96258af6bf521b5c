package feed

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"math"
	"slices"
)

// Row is a key of the store as a worker has it.
type Row struct {
	Key   string
	Value []byte // empty: the row is not in the share
	// Mod is the revision of its last write. It is 0 for a row that is cut down, which must not change with what was
	// cut away.
	Mod uint64
}

// Update takes a worker's share to a revision.
type Update struct {
	Revision uint64
	// Replaced has a bit for each bucket of a [Digest] of which Rows has all.
	Replaced uint64
	Rows     []Row
}

// Digest has a hash for each bucket of a share's keys. By it any server finds what a worker has missed, without a
// history.
type Digest [64]uint64

func bucketOf(key string) int { return int(crc32.ChecksumIEEE([]byte(key)) % 64) }

func (d *Digest) addRow(r Row) {
	sum := sha256.Sum256(appendRow(nil, r))
	d[bucketOf(r.Key)] ^= binary.BigEndian.Uint64(sum[:])
}

// omitKnown turns a whole share into the update for a worker that has another.
func (u *Update) omitKnown(known *Digest) {
	var whole Digest
	u.Rows = slices.DeleteFunc(u.Rows, func(r Row) bool { return len(r.Value) == 0 })
	for _, r := range u.Rows {
		whole.addRow(r)
	}

	for i := range whole {
		if whole[i] != known[i] {
			u.Replaced |= 1 << i
		}
	}

	u.Rows = slices.DeleteFunc(u.Rows, func(r Row) bool { return !u.replacesKey(r.Key) })
}

func (u *Update) replacesKey(key string) bool { return u.Replaced&(1<<bucketOf(key)) != 0 }

func appendRow(b []byte, r Row) []byte {
	b = append(binary.AppendUvarint(b, uint64(len(r.Key))), r.Key...)
	b = append(binary.AppendUvarint(b, uint64(len(r.Value))), r.Value...)
	return binary.AppendUvarint(b, r.Mod)
}

const updateHeader = 8 // the length and the checksum of the rest

// Encode returns the update's form on the network and on disk.
func (u *Update) Encode() []byte {
	size := updateHeader + 2*binary.MaxVarintLen64
	for _, r := range u.Rows {
		size += len(r.Key) + len(r.Value) + 16
	}

	b := binary.AppendUvarint(binary.AppendUvarint(make([]byte, updateHeader, size), u.Revision), u.Replaced)
	for _, r := range u.Rows {
		b = appendRow(b, r)
	}

	binary.BigEndian.PutUint32(b, uint32(len(b)-updateHeader))
	binary.BigEndian.PutUint32(b[4:], crc32.ChecksumIEEE(b[updateHeader:]))
	return b
}

var errDamaged = errors.New("cluster: an update of a worker's share is damaged")

// ReadUpdate undoes Encode, and returns how many bytes it has read. It allocates for what it has read, not for what a
// length claims.
func ReadUpdate(r io.Reader) (u Update, size int, err error) {
	var header [updateHeader]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return u, 0, err
	}

	length := int64(binary.BigEndian.Uint32(header[:]))
	body := bytes.NewBuffer(make([]byte, 0, min(length, 1<<20)+bytes.MinRead))
	if _, err := io.CopyN(body, r, length); err != nil {
		return u, 0, err
	}

	size, isWhole := updateHeader+body.Len(), crc32.ChecksumIEEE(body.Bytes()) == binary.BigEndian.Uint32(header[4:])
	number := func() uint64 {
		n, err := binary.ReadUvarint(body)
		isWhole = isWhole && err == nil
		return n
	}

	// If it is cut short, so is the number that follows.
	field := func() []byte { return body.Next(int(min(number(), math.MaxInt32))) }
	for u.Revision, u.Replaced = number(), number(); isWhole && body.Len() > 0; {
		u.Rows = append(u.Rows, Row{string(field()), bytes.Clone(field()), number()})
	}

	if !isWhole {
		return Update{}, 0, errDamaged
	}

	return u, size, nil
}
