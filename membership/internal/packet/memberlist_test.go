package packet

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

func alive(meta int) []byte {
	return EncodeAlive("node-1~0123456789abcdef", netip.MustParseAddr("10.0.0.1").AsSlice(), 7946, make([]byte, meta),
		[6]byte{1, 5, 2, 0, 5, 4})
}

// Our parser reads the same fields from a message as memberlist's msgpack codec.
func FuzzMsgpackFields(f *testing.F) {
	for _, meta := range []int{0, 31, 32, 300} {
		f.Add(alive(meta)[1:])
	}

	f.Add(EncodeAck(1 << 20)[1:])
	f.Add(encodeMemberlistMessage(DeadMsg, struct {
		Incarnation uint32
		Node, From  string
		Nothing     []byte
	}{200, strings.Repeat("n", 200), "b", nil})[1:])

	f.Fuzz(func(t *testing.T, b []byte) {
		m, ok := decodeMsgpackFields(b)
		if !ok {
			return
		}
		var want MemberlistMessage
		if err := codec.NewDecoderBytes(b, &codec.MsgpackHandle{}).Decode(&want); err == nil && m != want {
			t.Errorf("%x: %+v, want %+v", b, m, want)
		}
	})
}

func TestCompoundMessage(t *testing.T) {
	seen := 0
	ForEachMessage(append([]byte{compoundMsg, 1, 0, byte(len(alive(40)))}, alive(40)...), func(kind byte) bool {
		return kind == AliveMsg
	}, func(_ byte, m MemberlistMessage) {
		seen++
		if m != (MemberlistMessage{Incarnation: 1, Node: "node-1~0123456789abcdef"}) {
			t.Errorf("%+v", m)
		}
	})

	if seen != 1 {
		t.Errorf("%d messages", seen)
	}
}

func BenchmarkForEachMessage(b *testing.B) {
	p := alive(40)
	b.ReportAllocs()
	for b.Loop() {
		ForEachMessage(p, func(byte) bool { return true }, func(_ byte, m MemberlistMessage) {
			if m.Incarnation != 1 {
				b.Fatal(m)
			}
		})
	}
}
