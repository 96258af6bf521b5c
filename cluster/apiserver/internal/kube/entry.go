package kube

import (
	"bytes"
	"hash/crc32"
	"slices"
	"strconv"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	kjson "sigs.k8s.io/json"

	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Version is a resourceVersion: a revision of the store, and below it a place among the objects that this revision has
// changed. So a watch can resume amid a transaction.
type Version uint64

// After a restore the revision is the time in microseconds. That leaves fewer bits for the place, since clients parse a
// version as an int64.
const (
	placeBits, latePlaceBits = 20, 11
	lateRevision             = 1 << 40
	lateVersion              = lateRevision << placeBits
)

func firstVersion(rev raftstore.Revision) Version {
	if rev >= lateRevision {
		return Version(lateVersion + (rev-lateRevision)<<latePlaceBits)
	}
	return Version(rev << placeBits)
}

// Revision returns that of the store.
func (v Version) Revision() raftstore.Revision {
	if v >= lateVersion {
		return lateRevision + uint64(v-lateVersion)>>latePlaceBits
	}
	return uint64(v) >> placeBits
}

// ListVersion is after all changes of a revision.
func ListVersion(rev raftstore.Revision) Version { return firstVersion(rev+1) - 1 }

// VersionOf returns that of an object. The one before it is for the deletion of its predecessor.
func VersionOf(rev raftstore.Revision, name Name) Version {
	first := firstVersion(rev)
	return first | Version(crc32.ChecksumIEEE([]byte(name.String())))%(ListVersion(rev)-first-1) | 1
}

func (v Version) String() string { return strconv.FormatUint(uint64(v), 10) }

// UID returns that of the object of a row. part tells apart the objects of one row.
func UID(rowKey string, created raftstore.Revision, part string) types.UID {
	return types.UID(keys.UID(rowKey, created, part))
}

// Entry is one version of an object, encoded once for all who get it. Nobody modifies it once its view has returned it.
type Entry struct {
	Meta    *metav1.ObjectMeta
	Version Version
	// Derived means that the object goes with another one, and cannot be deleted by itself.
	Derived bool
	// Outdated means that even an update that changes nothing is written, since the row has an earlier form.
	Outdated bool
	// Fields has those of Type.Fields, if the view has them at hand.
	Fields interface{ Get(path string) string }

	// The JSON is own, with shared before the last ownTail bytes.
	own, shared []byte
	ownTail     int
	metaEnd     int // in own
	// typeMembers are apiVersion and kind in their order, each with the comma before it. A missing one is empty.
	typeMembers [2]span
}

// span is a range of an entry's own bytes, counted from the end of its metadata.
type span struct{ from, to int32 }

// NewEntry takes meta over. rev is the newest revision of the keys that can change the object. Each of parts is a JSON
// object on one line with some of the other members; one has apiVersion and kind.
func NewEntry(meta *metav1.ObjectMeta, rev raftstore.Revision, parts ...[]byte) *Entry {
	e := &Entry{}
	size := 1
	for _, part := range parts {
		size += len(part)
	}

	e.encodeMeta(meta, VersionOf(rev, NameOf(meta)), size)
	for _, part := range parts {
		if len(part) > len("{}") {
			e.own = append(append(e.own, ','), part[1:len(part)-1]...)
		}
	}

	e.own = append(e.own, '}')
	e.findTypeMembers()
	return e
}

// NewSharingEntry is NewEntry for an object that has many of its bytes in common with other objects, as a pod has its
// spec. before, shared and after together are a JSON object on one line, with all members but the metadata; before
// has apiVersion and kind. The entry refers to shared, which nobody may modify any more, and copies the other two.
func NewSharingEntry(meta *metav1.ObjectMeta, rev raftstore.Revision, before, shared, after []byte) *Entry {
	e := &Entry{shared: shared, ownTail: len(after)}
	e.encodeMeta(meta, VersionOf(rev, NameOf(meta)), len(before)+len(after))

	e.own = append(e.own, ',')
	e.own = append(e.own, before[len("{"):]...)
	e.own = append(e.own, after...)
	e.findTypeMembers()
	return e
}

// findTypeMembers runs once, so that no list has to scan its items.
func (e *Entry) findTypeMembers() {
	s := compactScanner{data: e.own[e.metaEnd : len(e.own)-e.ownTail]}
	for found := 0; found < len(e.typeMembers); {
		from := s.at
		if !s.skipByte(',') || !s.skipMember(0) {
			return
		}

		member := s.data[from:s.at]
		if bytes.HasPrefix(member, []byte(`,"apiVersion":`)) || bytes.HasPrefix(member, []byte(`,"kind":`)) {
			e.typeMembers[found] = span{int32(from), int32(s.at)}
			found++
		}
	}
}

// EntryOf is NewEntry for a whole object.
func EntryOf(o *Object, rev raftstore.Revision) *Entry {
	return NewEntry(MetaOf(o), rev, Encode(Without(o, "metadata")))
}

const metaStart = `{"metadata":`

func (e *Entry) encodeMeta(meta *metav1.ObjectMeta, v Version, room int) {
	e.Meta = meta
	e.Version = v
	meta.ResourceVersion = ""
	if v.Revision() > 0 {
		meta.ResourceVersion = v.String()
	}

	e.own = encodeAfter(metaStart, meta, room)
	e.metaEnd = len(e.own)
}

// At returns the entry with another version.
func (e *Entry) At(v Version) *Entry {
	if v == e.Version {
		return e
	}
	moved, rest := *e, e.own[e.metaEnd:]
	moved.encodeMeta(new(*e.Meta), v, len(rest))
	moved.own = append(moved.own, rest...)
	return &moved
}

// Parts returns the object's JSON in three parts, without copying them. Some may be empty.
func (e *Entry) Parts() [3][]byte {
	cut := len(e.own) - e.ownTail
	return [3][]byte{e.own[:cut], e.shared, e.own[cut:]}
}

// AppendWithoutType appends the parts of the object's JSON without apiVersion and kind. It does not copy them.
func (e *Entry) AppendWithoutType(parts [][]byte) [][]byte {
	whole := e.Parts()
	next := 0
	for _, member := range e.typeMembers {
		if from := e.metaEnd + int(member.from); from > next {
			parts = append(parts, whole[0][next:from])
		}
		next = max(next, e.metaEnd+int(member.to))
	}

	parts = append(parts, whole[0][next:])
	if len(e.shared)+e.ownTail == 0 {
		return parts
	}
	return append(parts, whole[1], whole[2])
}

// JSON returns the encoded object, which the caller must not modify. For an entry that shares bytes, it is a new copy.
func (e *Entry) JSON() []byte {
	if len(e.shared) == 0 {
		return e.own
	}

	parts := e.Parts()
	return slices.Concat(parts[:]...)
}

// Size returns the length of the object's JSON in bytes.
func (e *Entry) Size() int { return len(e.own) + len(e.shared) }

// MetaJSON returns Meta as it is encoded.
func (e *Entry) MetaJSON() []byte { return e.own[len(metaStart):e.metaEnd] }

// Object returns a copy that the caller owns, or nil for nil.
func (e *Entry) Object() *Object {
	if e == nil {
		return nil
	}
	o, _ := Decode(e.JSON()) // it was encoded
	return o
}

// Typed returns a copy in the object's Go type, or nil for nil.
func Typed[T any](e *Entry) *T {
	if e == nil {
		return nil
	}
	typed := new(T)
	_ = kjson.UnmarshalCaseSensitivePreserveInts(e.JSON(), typed) // it skips a field of another type
	return typed
}

// TypedBody is [Typed] with empty metadata. The managed fields are most of a small object.
func TypedBody[T any](e *Entry) *T {
	typed := new(T)
	body := slices.Concat([]byte(metaStart+"{}"), e.JSON()[e.metaEnd:])
	_ = kjson.UnmarshalCaseSensitivePreserveInts(body, typed) // as in Typed
	return typed
}
