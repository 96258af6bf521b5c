package mvcc

import (
	"bytes"
	"encoding/binary"
	"runtime"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// Version is one version of a key. The zero Version does not exist, and all its numbers are 0. A Version may be stored
// and copied, and keeps its chunk and its base in memory. Its exported methods return copies and are safe for
// concurrent use.
type Version struct {
	c    *chunk
	at   uint32
	base *base // of a shared value: see [baseList.resolve]
}

// A record is the immutable form of a version in a chunk:
//
//	uint64 ref of the previous version | uint64 mod, create | uint48 count | uint16 run | int64 lease |
//	uint32 length of the key, of the value | key | value | padding up to a multiple of 8
//
// The previous version exists while this one is above the state's floor. After that the link must not be followed.
//
// If the length of the key has the bit expiryFlag, the record has an expiry in place of the lease.
//
// The length of a shared value has the bit sharedFlag, and in place of the value the record has:
//
//	uint32 number of the base, length of the whole value | delta
const (
	atPrevious = 8 * iota
	atMod
	atCreate
	atCount
	atLease
	atLengths
	atKey
)

const (
	atRun    = atCount + 6
	maxCount = 1<<48 - 1

	expiryFlag     = 1 << 31
	sharedFlag     = 1 << 31
	sharedHeadSize = 8
)

var le = binary.LittleEndian

// recordSize returns the padded size of a record.
func recordSize(key, value int) int { return (atKey + key + value + 7) &^ 7 }

func putRecord[K, V string | []byte](b []byte, before ref, mod, create, count uint64, lease int64, key K, value V) {
	le.PutUint64(b[atPrevious:], uint64(before))
	le.PutUint64(b[atMod:], mod)
	le.PutUint64(b[atCreate:], create)
	le.PutUint64(b[atCount:], count)
	le.PutUint64(b[atLease:], uint64(lease))
	le.PutUint32(b[atLengths:], uint32(len(key)))
	le.PutUint32(b[atLengths+4:], uint32(len(value)))
	copy(b[atKey:], key)
	copy(b[atKey+len(key):], value)
}

// putSharedValue completes a record that putRecord has written without a value.
func putSharedValue(b []byte, keyLen int, value storedValue) {
	le.PutUint32(b[atLengths+4:], sharedFlag|uint32(sharedHeadSize+len(value.bytes)))

	b = b[atKey+keyLen:]
	le.PutUint32(b, value.base.number)
	le.PutUint32(b[4:], uint32(value.size))
	copy(b[sharedHeadSize:], value.bytes)
}

func (v Version) headerField(field int) uint64 {
	if v.c == nil {
		return 0
	}
	n := le.Uint64(v.c.mem[int(v.at)+field:])
	runtime.KeepAlive(v.c)
	return n
}

// Exists reports whether the key exists in this version. It is false for a tombstone.
func (v Version) Exists() bool { return v.Count() > 0 }

// Key returns the key, also for a tombstone.
func (v Version) Key() string {
	s := string(v.rawKey())
	runtime.KeepAlive(v.c)
	return s
}

// HasKey reports whether the key is key, without copying it.
func (v Version) HasKey(key string) bool { return v.compareKeyTo(key) == 0 }

// In reports whether the key is in sp.
func (v Version) In(sp Span) bool {
	k := v.rawKey()
	in := string(k) >= sp.Lo && (sp.Inf || string(k) < sp.Hi)
	runtime.KeepAlive(v.c)
	return in && v.c != nil
}

// Value returns a copy of the value, never nil.
func (v Version) Value() []byte {
	if v.isShared() {
		return v.appendValue(make([]byte, 0, v.valueLen()))
	}

	raw := v.storedBytes()
	b := make([]byte, len(raw))
	copy(b, raw)
	runtime.KeepAlive(v.c)
	return b
}

func (v Version) appendValue(b []byte) []byte {
	if v.isShared() {
		b = appendExpanded(b, v.base.value, v.storedBytes()[sharedHeadSize:])
	} else {
		b = append(b, v.storedBytes()...)
	}

	runtime.KeepAlive(v.c)
	return b
}

// Create returns the revision that created the key.
func (v Version) Create() uint64 { return v.headerField(atCreate) }

// Mod returns the revision of this version.
func (v Version) Mod() uint64 { return v.headerField(atMod) }

// Count returns the number of puts since the key was created, or 0 for a tombstone.
func (v Version) Count() uint64 { return v.headerField(atCount) & maxCount }

// Run gives the order of a transaction's writes, which the history has by key. They were made in runs of ascending
// keys, and this is the number of the version's run.
func (v Version) Run() uint16 { return uint16(v.headerField(atCount) >> 48) }

// setRun must be called before a view has the version.
func (v Version) setRun(run uint16) {
	le.PutUint16(v.c.mem[int(v.at)+atRun:], run)
	runtime.KeepAlive(v.c)
}

// Lease returns the lease that the key is attached to, or 0.
func (v Version) Lease() int64 {
	if v.hasExpiry() {
		return 0
	}
	return int64(v.headerField(atLease))
}

// Expiry returns when the key is due to be deleted, or 0.
func (v Version) Expiry() Time {
	if !v.hasExpiry() {
		return 0
	}
	return Time(v.headerField(atLease))
}

func (v Version) hasExpiry() bool { return v.headerField(atLengths)&expiryFlag != 0 }

// setExpiry must be called before a view has the version, which must have no lease.
func (v Version) setExpiry(expiry Time) {
	b := v.c.mem[v.at:]
	le.PutUint64(b[atLease:], uint64(expiry))
	le.PutUint32(b[atLengths:], le.Uint32(b[atLengths:])|expiryFlag)
	runtime.KeepAlive(v.c)
}

// rawKey, storedBytes and rawValue alias the chunk's memory. The caller must keep v.c alive while it uses them.
func (v Version) rawKey() []byte {
	if v.c == nil {
		return nil
	}
	b := v.c.mem[v.at:]
	n := atKey + uint64(le.Uint32(b[atLengths:])&^expiryFlag)
	return b[atKey:n:n]
}

// storedBytes returns what follows the key in the record.
func (v Version) storedBytes() []byte {
	if v.c == nil {
		return nil
	}
	b := v.c.mem[v.at:]
	from := atKey + uint64(le.Uint32(b[atLengths:])&^expiryFlag)
	n := from + uint64(le.Uint32(b[atLengths+4:])&^sharedFlag)
	return b[from:n:n]
}

// rawValue copies only a shared value.
func (v Version) rawValue() []byte {
	if v.isShared() {
		return v.Value()
	}
	return v.storedBytes()
}

func (v Version) isShared() bool { return v.headerField(atLengths)>>32&sharedFlag != 0 }

// baseNumber is for a shared value.
func (v Version) baseNumber() uint32 {
	n := le.Uint32(v.storedBytes())
	runtime.KeepAlive(v.c)
	return n
}

// valueLen returns the length of the whole value, which is the same on all nodes.
func (v Version) valueLen() int {
	if !v.isShared() {
		return v.storedLen()
	}

	n := le.Uint32(v.storedBytes()[4:])
	runtime.KeepAlive(v.c)
	return int(n)
}

func (v Version) previousRef() ref     { return ref(v.headerField(atPrevious)) }
func (v Version) keyLen() int          { return int(uint32(v.headerField(atLengths)) &^ expiryFlag) }
func (v Version) storedLen() int       { return int(v.headerField(atLengths) >> 32 &^ sharedFlag) }
func (v Version) accountedSize() int64 { return int64(v.keyLen()) + int64(v.valueLen()) + 128 }

// arenaSize differs between nodes, so nothing that is replicated may depend on it.
func (v Version) arenaSize() int { return recordSize(v.keyLen(), v.storedLen()) }

func (v Version) compareValue(b []byte) int {
	defer runtime.KeepAlive(v.c)
	if v.isShared() {
		return compareExpanded(v.base.value, v.storedBytes()[sharedHeadSize:], b)
	}
	return bytes.Compare(v.storedBytes(), b)
}

// compareKey orders versions of one revision.
func (v Version) compareKey(o Version) int {
	n := bytes.Compare(v.rawKey(), o.rawKey())
	runtime.KeepAlive(v.c)
	runtime.KeepAlive(o.c)
	return n
}

func (v Version) compareKeyTo(key string) int {
	own, order := v.rawKey(), 1
	if string(own) == key {
		order = 0
	} else if string(own) < key {
		order = -1
	}
	runtime.KeepAlive(v.c)
	return order
}

func (v Version) compareValueOf(o Version) int {
	n := v.compareValue(o.rawValue())
	runtime.KeepAlive(o.c)
	return n
}

// Detach returns a copy on the Go heap, which pins none of the state's memory. With keysOnly its value is empty.
func (v Version) Detach(keysOnly bool) Version {
	if v.c == nil {
		return Version{}
	}

	var value []byte
	if !keysOnly {
		value = v.rawValue()
	}

	detached := Version{c: &chunk{make([]byte, recordSize(v.keyLen(), len(value)))}}
	putRecord(detached.c.mem, 0, v.Mod(), v.Create(), v.headerField(atCount), v.Lease(), v.rawKey(), value)
	if v.hasExpiry() {
		detached.setExpiry(v.Expiry())
	}

	runtime.KeepAlive(v.c)
	return detached
}

// DetachedSize returns the bytes that the result of Detach would count in the history.
func (v Version) DetachedSize(keysOnly bool) int64 {
	switch {
	case v.c == nil:
		return 0
	case keysOnly:
		return v.accountedSize() - int64(v.valueLen())
	}
	return v.accountedSize()
}

// detachedExpiryFlag, in the count of a detached version, means that an expiry follows in place of the lease.
const detachedExpiryFlag = maxCount + 1

// appendDetached encodes a version, for decodeDetached.
func (v Version) appendDetached(b []byte) []byte {
	count := v.Count()
	if v.hasExpiry() {
		count |= detachedExpiryFlag
	}

	for _, n := range [...]uint64{v.Mod(), v.Create(), count, v.headerField(atLease)} {
		b = codec.AppendUint(b, n)
	}
	b = codec.AppendString(codec.AppendString(b, v.rawKey()), v.rawValue())
	runtime.KeepAlive(v.c)
	return b
}

// decodeDetached returns a version that belongs to no state.
func decodeDetached(d *codec.Decoder) Version {
	mod, create, count, lease, key, value := d.Uint(), d.Uint(), d.Uint(), int64(d.Uint()), d.Blob(), d.Blob()
	c := &chunk{make([]byte, recordSize(len(key), len(value)))}
	putRecord(c.mem, 0, mod, create, count&maxCount, lease, key, value)

	v := Version{c: c}
	if count&detachedExpiryFlag != 0 {
		v.setExpiry(Time(lease))
	}
	return v
}
