package membership

import (
	"bytes"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

var testBoot = newBoot(time.UnixMilli(1_000_000))

func TestBootOrder(t *testing.T) {
	last := ""
	for i := range 1000 {
		b := newBoot(time.UnixMilli(int64(i*i*i) * 1000))
		if len(b) != bootLen || b <= last {
			t.Fatalf("boot %q after %q", b, last)
		}
		last = b
		if name, boot, ok := splitWireName(wireName("a.b-c", b)); !ok || name != "a.b-c" || boot != b {
			t.Fatalf("%q splits into %q, %q, %v", wireName("a.b-c", b), name, boot, ok)
		}
	}

	for _, bad := range []string{
		"", "a", "a~", "~" + last, "a~b~" + last, "A~" + last, "a~" + strings.ToUpper(last), "a~" + last + "0",
	} {
		if _, _, ok := splitWireName(bad); ok && bad != "a~"+last {
			t.Errorf("%q accepted", bad)
		}
	}
}

func FuzzMessage(f *testing.F) {
	w := wireName("n1", testBoot)
	f.Add(attributeRecord{w, 7, []byte(`{"cordoned":true}`)}.encodeMessage())
	f.Add(intent{w, intentLeave, 3, time.Hour, nil}.encodeMessage())
	f.Add([]byte{msgAttributes, 255})
	f.Add(appendMessageHeader(nil, 99, w))
	f.Add(coordinateReport{w, newCoordinateMap(w).ownCoordinate()}.encodeMessage())
	f.Add(appendMessageHeader(nil, msgCoordinate, w))

	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := decodeGossipMessage(b)
		var again []byte
		switch m := m.(type) {
		case attributeRecord:
			again = m.encodeMessage()
		case intent:
			again = m.encodeMessage()
		case coordinateReport:
			again = m.encodeMessage()
		default:
			return
		}

		n, err2 := decodeGossipMessage(again)
		if err != nil || err2 != nil || !reflect.DeepEqual(m, n) {
			t.Errorf("%+v, then %+v (%v, %v)", m, n, err, err2)
		}
	})
}

func FuzzState(f *testing.F) {
	w := wireName("n1", testBoot)
	s := newPushPullState(w)
	f.Add(slices.Clone(s))
	s = appendToPushPull(s, attributeRecord{w, 1, []byte("{}")}.encodeMessage())
	s = appendToPushPull(s, intent{w, intentStop, 1, 0, nil}.encodeMessage())
	f.Add(s)
	f.Add([]byte{pushPullVersion})
	f.Add(append(newPushPullState(w), 255, 255, 255, 255))

	f.Fuzz(func(t *testing.T, b []byte) {
		again := []byte(nil)
		sender, err := decodePushPull(b, func(m any) {
			switch m := m.(type) {
			case attributeRecord:
				again = appendToPushPull(again, m.encodeMessage())
			case intent:
				again = appendToPushPull(again, m.encodeMessage())
			}
		})

		if err != nil {
			return
		}

		n := 0
		if s, err := decodePushPull(append(newPushPullState(sender), again...), func(any) {
			n++
		}); s != sender || err != nil {
			t.Errorf("again: %q %v", s, err)
		}
	})
}

func FuzzMeta(f *testing.F) {
	f.Add(nodeMeta{gen: 1, long: true, health: 5, rev: 2, hash: digest{3}, incarnation: 6}.encode())
	f.Add([]byte{1})
	f.Fuzz(func(t *testing.T, b []byte) {
		m, ok := decodeMeta(b)
		if again, ok2 := decodeMeta(m.encode()); ok && (!ok2 || again != m) {
			t.Errorf("%+v, then %+v", m, again)
		}
	})
}

func FuzzAttributes(f *testing.F) {
	f.Add([]byte(`{"labels":{"a":"b"},"offers":{"store":"10.0.0.1:7000"},"later":1}`))
	f.Add([]byte(`{"resources":{"cpu":-1}}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		a, err := decodeAttributes(b)
		if err != nil {
			return
		}

		raw, err := a.encodeLimited(maxAttributes)
		if err != nil {
			return // too large when re-encoded
		}

		c, err := decodeAttributes(raw)
		again, err2 := c.encodeLimited(maxAttributes)
		if err != nil || err2 != nil || !bytes.Equal(raw, again) {
			t.Errorf("%s, then %s (%v, %v)", raw, again, err, err2)
		}
	})
}

// memberlist's messages are parsed correctly, including its wrappers.
func TestMemberlistMessages(t *testing.T) {
	w := wireName("n1", testBoot)
	var got []packet.MemberlistMessage
	all := func(byte) bool { return true }
	packet.ForEachMessage(packet.EncodeSuspectProbe(w, 42, "me", netip.MustParseAddrPort("10.0.0.1:7")), all,
		func(kind byte, m packet.MemberlistMessage) {
			got = append(got, m)
		})

	if len(got) != 2 || got[0] != (packet.MemberlistMessage{Incarnation: 42, Node: w, From: "me"}) ||
		got[1] != (packet.MemberlistMessage{Node: w}) {
		t.Errorf("%+v", got)
	}

	got = nil
	packet.ForEachMessage(packet.EncodeAck(77), all, func(kind byte, m packet.MemberlistMessage) {
		got = append(got, m)
	})

	if len(got) != 1 || got[0].SeqNo != 77 {
		t.Errorf("%+v", got)
	}
}

func FuzzMemberlistMessages(f *testing.F) {
	f.Add(packet.EncodeSuspectProbe("a~b", 1, "c", netip.MustParseAddrPort("10.0.0.1:7")))
	f.Add([]byte{12, 0, 0, 0, 0, 7, 255})
	f.Add([]byte{7, 2, 0, 1, 255, 255, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		packet.ForEachMessage(b, func(byte) bool { return true }, func(byte, packet.MemberlistMessage) {})
	})
}
