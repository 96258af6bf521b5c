package membership

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// Members of all versions and architectures exchange these bytes. The numbers have their highest bits set, which a
// 32-bit int would lose.
func TestWireFormatsNeverChange(t *testing.T) {
	const large32, large64 = 0xf1020304, 0xf102030405060708
	wire := wireName("n1", "0123456789abcdef")
	addr := netip.MustParseAddrPort("192.0.2.1:7946")
	attributes := []byte(`{"cordoned":true}`)
	meta := nodeMeta{
		gen: large32, long: true, health: 5, rev: large64, hash: hashAttributes(attributes), incarnation: large32,
	}
	if got, ok := decodeMeta(meta.encode()); !ok || got != meta {
		t.Errorf("the metadata decodes to %+v", got)
	}

	var text strings.Builder
	fmt.Fprintf(&text, "boot %s\n", newBoot(time.UnixMilli(1_800_000_000_000))[:9]) // the rest is random
	fmt.Fprintf(&text, "meta %x\n", meta.encode())
	fmt.Fprintf(&text, "view %x\n", hashViewEntry(wire, meta.encodeForViewHash()))
	fmt.Fprintf(&text, "ping %x\n", packet.EncodePing(large32, wire, wire, addr))
	fmt.Fprintf(&text, "ack %x\n", packet.EncodeAck(large32))
	fmt.Fprintf(&text, "probe %x\n", packet.EncodeSuspectProbe(wire, large32, wire, addr))

	pushPull := newPushPullState(wire)
	for _, message := range []interface{ encodeMessage() []byte }{
		attributeRecord{wire: wire, rev: large64, raw: attributes},
		intent{wire: wire, kind: intentLeave, seq: large64, age: maxIntentAge},
		publication{wire: wire, seq: large64, topic: "topic", data: []byte("data")},
		verdict{wire: wire, incarnation: large32},
		coordinateReport{wire: wire, at: compactCoordinate{vec: [3]int32{-9000, 0, 9000}, height: 7, relError: 200}},
	} {
		encoded := message.encodeMessage()
		decoded, err := decodeGossipMessage(encoded)
		if err != nil || fmt.Sprint(decoded) != fmt.Sprint(message) {
			t.Errorf("%v decodes to %v: %v", message, decoded, err)
		}
		pushPull = appendToPushPull(pushPull, encoded)
	}
	fmt.Fprintf(&text, "push/pull %x\n", pushPull)

	goldentest.Format(t, "testdata/wire.v1", []byte(text.String()))
}
