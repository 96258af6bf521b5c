package mvcc

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// everyOp returns entries of the given version with operations of every type and shape.
func everyOp(version uint16) [][]byte {
	ops := [][]byte{
		EncodeBeginTerm(),
		EncodeGrant(7, uint64(time.Minute), "n0"), EncodeGrant(-8, uint64(time.Hour), ""),
		EncodeTxn(&Txn{Then: []Op{
			{Kind: PutKey, Key: "a", Value: []byte("1"), Lease: 7}, {Kind: PutKey, Key: "b", Value: []byte("2")},
			{Kind: PutKey, Key: "p/1", Value: []byte{}, Lease: -8},
		}}),
		EncodeTxn(&Txn{
			Conds: []Cond{
				{Field: Mod, Is: Equal, Span: KeySpan("a"), Number: 2},
				{Field: Create, Is: Less, Span: PrefixSpan("p"), Number: 3},
				{Field: Count, Is: Greater, Span: KeySpan("b")},
				{Field: OfLease, Is: NotEqual, Span: KeySpan("a"), Number: 8},
				{Field: Value, Is: Equal, Span: KeySpan("b"), Bytes: []byte("2")},
				{Field: Unchanged, Span: Span{Lo: "c", Inf: true}, Number: 2},
			},
			Then: []Op{
				{Kind: PutKey, Key: "a", Flags: Prev | Keep},
				{Kind: PutKey, Key: "b", Value: []byte("3"), Flags: KeepLease},
				{Kind: GetKey, Span: Span{Lo: "a", Hi: "c"}, Limit: 1, Flags: Reverse},
				{Kind: GetKey, Span: Span{Inf: true}, Query: &Query{
					At:        2,
					MinMod:    1,
					MaxMod:    9,
					MinCreate: 1,
					MaxCreate: 9,
					By:        ByValue,
					Order:     Descending,
					CountOnly: true,
				}},
				{Kind: Nested, Txn: &Txn{
					Conds: []Cond{{Span: KeySpan("none")}},
					Then:  []Op{{Kind: DeleteKey, Span: PrefixSpan("p"), Flags: Prev}},
					Else:  []Op{{Kind: PutKey, Key: "else"}},
				}},
			},
			Else: []Op{{Kind: DeleteKey, Span: Span{Inf: true}}},
		}),
		EncodeTxn(&Txn{
			Conds: []Cond{{Field: Value, Is: Less, Span: KeySpan("none")}},
			Else:  []Op{{Kind: PutKey, Key: "d", Value: bytes.Repeat([]byte("v"), 200)}},
		}),
		EncodeCheckpoint(1, []LeaseRef{{ID: 7, Serial: 1, Left: time.Second}}),
		EncodeCompact(2),
		EncodeTxn(&Txn{Then: []Op{{Kind: DeleteKey, Span: KeySpan("b")}}}),
		EncodeRevoke(-8, ""),
		EncodeExpire(1, []LeaseRef{{ID: 7, Serial: 99}}),
	}
	if version >= 2 {
		ops = append(ops, EncodeConfigure(Settings{Quota: 1 << 30, History: 1 << 20}), EncodeHashCheck())
	}

	if version >= 3 {
		ops = append(ops, EncodeAdvance(1000),
			EncodeOnce(Ticket{Client: 1 << 60, Seq: 3, Oldest: 2, Since: 4}, EncodeTxn(&Txn{Then: []Op{
				{Kind: PutKey, Key: "z"},
				{Kind: PutKey, Key: "a", Flags: Prev},
				{Kind: Nested, Txn: &Txn{Then: []Op{{Kind: DeleteKey, Span: KeySpan("d")}}}},
			}})))
	}

	if version >= 4 {
		ops = append(ops,
			EncodeTxn(&Txn{Then: []Op{
				{Kind: PutKey, Key: "t/due", Expiry: 10},
				{Kind: PutKey, Key: "t/kept", Expiry: 20},
				{Kind: PutKey, Key: "t/cleared", Expiry: 30},
			}}),
			EncodeOnce(Ticket{Client: 1, Seq: 1}, EncodeTxn(&Txn{Then: []Op{
				{Kind: AddKey, Key: "t/counter", Delta: -5, Expiry: 1 << 50},
				{Kind: PutKey, Key: "t/kept", Flags: KeepExpiry | Prev},
				{Kind: PutKey, Key: "t/cleared", Flags: Keep | ClearExpiry},
			}})),
			EncodeExpireKeys(1, 15, 100))
	}

	return append(ops, EncodeRaiseVersion(version))
}

// TestGolden pins the disk and wire formats: the entries of each version and the serialized states that they produce. A
// difference would break a cluster during an upgrade.
func TestGolden(t *testing.T) {
	for version := uint16(FirstVersion); version <= EntryVersion; version++ {
		ops := everyOp(version)
		entry := AppendGroup(AppendEntry(nil, version), 1, 1, len(ops))
		for _, op := range ops {
			entry = append(entry, op...)
		}

		s := newTestState(t)
		var statuses []Status
		stored := goldentest.Format(t, fmt.Sprintf("testdata/entry.v%d", version), entry)
		err := DecodeEntry(stored, EntryVersion, func(g Group) error {
			_, err := s.ApplyGroup(5, 1, g, func(_ int, o Outcome) { statuses = append(statuses, o.Status) })
			return err
		})

		if err != nil {
			t.Fatal(err)
		}

		for i, got := range statuses {
			if want := map[int]Status{5: Conflict}[i]; got != want {
				t.Errorf("version %d, operation %d: status %d, want %d", version, i, got, want)
			}
		}

		s.SetApplied(5, 1)
		stream := goldentest.Format(t, fmt.Sprintf("testdata/state.v%d", version), dump(t, s))

		again, err := Read(bytes.NewReader(stream), func() error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(dump(t, again), stream) {
			t.Error("the state that was read is another one")
		}

		// Another node may support only an older version.
		if err := DecodeEntry(entry, version-1, func(Group) error { return nil }); !errors.Is(err, ErrVersion) {
			t.Errorf("an entry of version %d for one who knows the one before: %v", version, err)
		}

		if version < EntryVersion {
			next := map[uint16][]byte{
				1: EncodeHashCheck(),
				2: EncodeOnce(Ticket{Seq: 1}, EncodeCompact(1)),
				3: EncodeTxn(&Txn{Else: []Op{{Kind: PutKey, Key: "a", Expiry: 1}}}),
			}[version]
			later := append(AppendGroup(AppendEntry(nil, version), 1, 1, 1), next...)
			err := DecodeEntry(later, EntryVersion, func(g Group) error {
				_, err := newTestState(t).ApplyGroup(5, 1, g, nil)
				return err
			})
			if !errors.Is(err, ErrVersion) || !errors.Is(CheckGroup(later[2:], version, nil), ErrVersion) {
				t.Errorf("an operation in an entry that is too old for it: %v", err)
			}
		}
	}

	// Data from a later release is rejected, or skipped if it is marked as optional.
	s := newTestState(t)
	stream := dump(t, s)
	major := bytes.Clone(stream)
	major[8]++

	withRecord := func(kind byte) []byte {
		end := len(stream) - 6
		b := codec.AppendString(append(bytes.Clone(stream[:end]), kind), "later")
		return appendEnd(b)
	}

	for what, c := range map[string]struct {
		b    []byte
		want error
	}{
		"major":           {major, ErrVersion},
		"record":          {withRecord(0x70), ErrVersion},
		"optional record": {withRecord(0xf0), nil},
	} {
		if _, err := Read(bytes.NewReader(c.b), func() error { return nil }); !errors.Is(err, c.want) {
			t.Errorf("%s of a later version: %v", what, err)
		}
	}

	for _, op := range [][]byte{{1, 0x7f}, EncodeRaiseVersion(EntryVersion + 1)} {
		b := append(AppendGroup(AppendEntry(nil, EntryVersion), 1, 1, 1), op...)
		if err := CheckGroup(b[2:], EntryVersion, nil); !errors.Is(err, ErrVersion) {
			t.Errorf("operation %x of a later version: %v", op, err)
		}
	}
}

// Releases up to v0.6.0 can write an entry that has the version from before a raise, and operations of the new one.
func TestEntryWithTheVersionFromBeforeARaise(t *testing.T) {
	for version, op := range map[uint16][]byte{
		SettingsVersion: EncodeHashCheck(),
		TicketVersion:   EncodeOnce(Ticket{Client: 1, Seq: 1}, EncodeBeginTerm()),
		ExpiryVersion:   EncodeTxn(&Txn{Then: []Op{{Kind: PutKey, Key: "a", Expiry: 1}}}),
	} {
		stateAfter := func(entryVersion uint16) []byte {
			entry := AppendGroup(AppendEntry(nil, entryVersion), 0, 1, 0) // opens session 1
			entry = append(AppendGroup(entry, 1, 1, 1), EncodeRaiseVersion(version)...)
			entry = append(AppendGroup(entry, 1, 2, 1), op...)

			s, applied := newTestState(t), 0
			err := DecodeEntry(entry, EntryVersion, func(g Group) error {
				_, err := s.ApplyGroup(5, 1, g, func(int, Outcome) { applied++ })
				return err
			})
			if err != nil || applied != 2 {
				t.Fatalf("version %d after a raise to %d: %d applied, %v", entryVersion, version, applied, err)
			}
			return dump(t, s)
		}

		if !bytes.Equal(stateAfter(version-1), stateAfter(version)) {
			t.Errorf("version %d: the entry's version changes the state", version)
		}
	}
}

// appendEnd ends a stream.
func appendEnd(b []byte) []byte {
	return le.AppendUint32(append(b, recEnd, 4), crc32.Checksum(b, castagnoli))
}

// An unknown version is refused with an error that gives its number.
func TestUnknownVersion(t *testing.T) {
	read := func(b []byte) error {
		_, err := Read(bytes.NewReader(b), func() error { return nil })
		return err
	}

	s := newTestState(t)
	newerState := dump(t, s)

	newerState[8] = 77
	s.format = 77
	for what, err := range map[string]error{
		"log entry":                DecodeEntry(AppendEntry(nil, 77), EntryVersion, nil),
		"state":                    read(newerState),
		"entry version in a state": read(dump(t, s)),
		"RaiseVersion":             CheckGroup(append(AppendGroup(nil, 1, 1, 1), EncodeRaiseVersion(77)...), EntryVersion, nil),
	} {
		if !errors.Is(err, ErrVersion) || !strings.Contains(err.Error(), "version 77") {
			t.Errorf("%s: %v", what, err)
		}
	}
}
