package raftstore

import (
	"encoding/hex"
	"errors"
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
)

// wireSample has each type that clients and nodes exchange, with no two fields alike.
type wireSample struct {
	txn     Txn
	result  TxnResult
	page    Page
	batch   Batch
	read    readOptions
	history historyRequest
	from    Revision
	grant   grant
	lock    lockWait
	outcome writeOutcome
	err     error
}

func (s *wireSample) transfer(w *wire) *wire {
	w.transaction(&s.txn)
	w.txnResult(&s.result)
	w.page(&s.page)
	w.batch(&s.batch)
	w.readOptions(&s.read)
	w.historyRequest(&s.history, &s.from)
	w.grant(&s.grant)
	w.lockWait(&s.lock)
	w.writeOutcome(&s.outcome)
	w.callError(&s.err)
	return w
}

func newWireSample() *wireSample {
	kv, keys := KV{"k", []byte("v"), 1, 2, 3, -4, time.Time{}}, Range{"p", "f", "t", 5, true, false}
	s := &wireSample{
		txn: Txn{
			If: []Cond{{"c", &keys, Version, Less, 6, []byte{}, false, true}},
			Then: []Op{
				{
					PutKey,
					"o",
					&keys,
					&Query{keys, 7, 8, 9, 10, ByMod, Descending, true},
					[]byte("w"),
					11,
					true,
					false,
					true,
					12,
					nil,
					0, 0, false, false, false,
				},
			},
			Else: []Op{{Kind: Nested, Txn: &Txn{}}},
		},
		result: TxnResult{true, 13, []OpResult{{[]KV{kv}, 14, true, &TxnResult{Results: []OpResult{}}}}},
		page:   Page{[]KV{kv}, 15, true, 16}, batch: Batch{17, []Change{{clusterparts.Delete, kv, &kv}}},
		read: readOptions{mode: minRevision, rev: 18}, from: 19, grant: grant{LeaseInfo{20, 21, 22}, 23},
		lock: lockWait{name: "l", wait: true}, outcome: writeOutcome{rev: 24, deleted: 25, failedCond: 26},
		err: &CompactedError{27},
	}

	s.history.keys, s.history.filter.NoPuts = keys, true
	s.lock.contender.Key, s.lock.contender.Token, s.lock.contender.Lease = "l/1", 28, 29
	return s
}

// Clients of this version stay in use, so these bytes must not change.
func TestClientWireFormat(t *testing.T) {
	const want = "" +
		"010163010170016601740501000202060100010102016f01017001660174050100010170016601740501000708090a0302010101770b0100010c0104" +
		"00000000000000000001000000010d0101016b010176010203fcffffffffffffffff010e010100000001016b010176010203fcffffffffffffffff01" +
		"0f0110110102016b010176010203fcffffffffffffffff0101016b010176010203fcffffffffffffffff010312017001660174050100130001001415" +
		"1617016c036c2f311c1d0118191a014c7261667473746f72653a207265766973696f6e20636f6d7061637465642c206f6c646573742069732032373b" +
		"20486973746f72794279746573206c696d6974732074686520686973746f7279000000011b00"

	encoded := newWireSample().transfer(&wire{}).out
	if got := hex.EncodeToString(encoded); got != want {
		t.Errorf("got %s", got)
	}

	var back wireSample
	if err := back.transfer(readWire(encoded)).in.End(); err != nil || !reflect.DeepEqual(&back, newWireSample()) {
		t.Errorf("%v: %+v", err, back)
	}
}

func newWireSampleWithTTLs() *wireSample {
	s := newWireSample()
	s.txn.Else = []Op{{Kind: AddKey, Key: "n", Delta: -1, TTL: 2}, {Kind: PutKey, KeepTTL: true, NoTTL: true}}
	s.page.KVs[0].Expires = time.UnixMicro(3)
	return s
}

func TestClientWireCarriesExpiriesOnlyOnRequest(t *testing.T) {
	for _, isRequested := range []bool{true, false} {
		want := newWireSampleWithTTLs()
		encoded := want.transfer(&wire{sendsExpiry: isRequested}).out
		if !isRequested {
			want.page.KVs[0].Expires = time.Time{}
		}

		var back wireSample
		if err := back.transfer(readWire(encoded)).in.End(); err != nil || !reflect.DeepEqual(&back, want) {
			t.Errorf("%v: %+v", err, back)
		}
	}
}

func TestErrorsKeepTheirKindOnTheWire(t *testing.T) {
	for _, sentinel := range wireSentinels {
		for _, sent := range []error{sentinel, fmt.Errorf("doing x: %w", sentinel)} {
			var w wire
			var got error
			w.callError(&sent)
			readWire(w.out).callError(&got)
			if !errors.Is(got, sentinel) || got.Error() != sent.Error() {
				t.Errorf("%v became %v", sent, got)
			}
		}
	}
}

func FuzzClientWire(f *testing.F) {
	f.Add(newWireSample().transfer(&wire{}).out)
	f.Add(newWireSampleWithTTLs().transfer(&wire{sendsExpiry: true}).out)
	f.Fuzz(func(t *testing.T, input []byte) {
		var first, second wireSample
		if first.transfer(readWire(input)).in.Err != nil {
			return
		}
		first.err = nil // it is not passed on
		err := second.transfer(readWire(first.transfer(&wire{sendsExpiry: true}).out)).in.End()
		if err != nil || !reflect.DeepEqual(first, second) {
			t.Errorf("%v: %+v became %+v", err, first, second)
		}
	})
}
