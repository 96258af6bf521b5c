package packet

import (
	"encoding/binary"
	"hash/crc32"
	"iter"
	"net/netip"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// The types of the memberlist messages that we read or create. Their numbers and fields are part of memberlist's
// protocol, so they are the same in each version of the module.
const (
	PingMsg     = 0
	AckMsg      = 2
	SuspectMsg  = 3
	AliveMsg    = 4
	DeadMsg     = 5
	pushPullMsg = 6
	compoundMsg = 7
	compressMsg = 9
	hasCRCMsg   = 12
	errorMsg    = 13
)

// MemberlistMessage has the fields that we read from those messages.
type MemberlistMessage struct {
	SeqNo       uint32
	Incarnation uint32
	Node        string
	From        string
}

// ForEachMessage calls f with each message in a plaintext packet for whose type want returns true.
func ForEachMessage(p []byte, want func(kind byte) bool, f func(kind byte, m MemberlistMessage)) {
	if len(p) >= 5 && p[0] == hasCRCMsg {
		if crc32.ChecksumIEEE(p[5:]) != binary.BigEndian.Uint32(p[1:]) {
			return
		}
		p = p[5:]
	}

	if len(p) == 0 {
		return
	}

	if p[0] != compoundMsg {
		visitMessage(p, want, f)
		return
	}

	for part := range compoundParts(p) {
		visitMessage(part, want, f)
	}
}

// compoundParts yields the parts of a compound message. As in memberlist, the parts before a truncated one count.
func compoundParts(p []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		if len(p) < 2 || len(p) < 2+2*int(p[1]) {
			return
		}

		lens, parts := p[2:2+2*int(p[1])], p[2+2*int(p[1]):]
		for ; len(lens) > 0; lens = lens[2:] {
			n := int(binary.BigEndian.Uint16(lens))
			if n > len(parts) || !yield(parts[:n]) {
				return
			}
			parts = parts[n:]
		}
	}
}

func visitMessage(p []byte, want func(byte) bool, f func(byte, MemberlistMessage)) {
	if len(p) < 2 || !want(p[0]) {
		return
	}
	if m, ok := decodeMsgpackFields(p[1:]); ok {
		f(p[0], m)
	}
}

// decodeMsgpackFields reads a msgpack map from strings to numbers and strings, the only shape in memberlist's packets.
// It runs on every outgoing packet, and takes a tenth of the time of the general codec.
func decodeMsgpackFields(b []byte) (m MemberlistMessage, ok bool) {
	if len(b) == 0 || b[0]&0xf0 != 0x80 {
		return m, false
	}

	n := int(b[0] & 0x0f)
	for b = b[1:]; n > 0; n-- {
		key, _, rest, ok := readMsgpackValue(b)
		if !ok {
			return m, false
		}

		text, number, rest, ok := readMsgpackValue(rest)
		b = rest
		if !ok {
			return m, false
		}

		switch string(key) {
		case "SeqNo":
			m.SeqNo = uint32(number)
		case "Incarnation":
			m.Incarnation = uint32(number)
		case "Node":
			m.Node = string(text)
		case "From":
			m.From = string(text)
		}
	}

	return m, true
}

// readMsgpackValue reads a string, an unsigned integer or nil, and returns the remaining bytes.
func readMsgpackValue(b []byte) (text []byte, number uint64, rest []byte, ok bool) {
	if len(b) == 0 {
		return nil, 0, nil, false
	}

	kind, b := b[0], b[1:]
	size, isText := 0, false // size of the integer that follows: a value or a string's length
	switch {
	case kind < 0x80:
		return nil, uint64(kind), b, true
	case kind == 0xc0:
		return nil, 0, b, true
	case kind&0xe0 == 0xa0:
		number, isText = uint64(kind&0x1f), true
	case kind >= 0xc4 && kind <= 0xc6: // bytes
		size, isText = 1<<(kind-0xc4), true
	case kind >= 0xcc && kind <= 0xcf: // a number
		size = 1 << (kind - 0xcc)
	case kind >= 0xd9 && kind <= 0xdb: // a string
		size, isText = 1<<(kind-0xd9), true
	default:
		return nil, 0, nil, false
	}

	if len(b) < size {
		return nil, 0, nil, false
	}

	for _, c := range b[:size] {
		number = number<<8 | uint64(c)
	}

	b = b[size:]
	if !isText {
		return nil, number, b, true
	}
	if number > uint64(len(b)) {
		return nil, 0, nil, false
	}

	return b[:number], 0, b[number:], true
}

// encodeMemberlistMessage encodes v, which must be a struct that cannot fail to encode.
func encodeMemberlistMessage(kind byte, v any) []byte {
	var body []byte
	if codec.NewEncoderBytes(&body, &codec.MsgpackHandle{}).Encode(v) != nil {
		return []byte{kind}
	}
	return append([]byte{kind}, body...)
}

// EncodeAck returns the ack for the ping with that sequence number.
func EncodeAck(seq uint32) []byte {
	return encodeMemberlistMessage(AckMsg, &struct {
		SeqNo   uint32
		Payload []byte
	}{SeqNo: seq})
}

// EncodeAlive returns an alive message with incarnation 1. vsn holds memberlist's six protocol versions.
func EncodeAlive(wire string, ip []byte, port uint16, meta []byte, vsn [6]byte) []byte {
	return encodeMemberlistMessage(AliveMsg, &struct {
		Incarnation uint32
		Node        string
		Addr        []byte
		Port        uint16
		Meta, Vsn   []byte
	}{1, wire, ip, port, meta, vsn[:]})
}

// EncodeAccusation returns a SuspectMsg or a DeadMsg about wire.
func EncodeAccusation(kind byte, wire string, incarnation uint32, from string) []byte {
	return encodeMemberlistMessage(kind, &struct {
		Incarnation uint32
		Node, From  string
	}{incarnation, wire, from})
}

// EncodeSuspectProbe returns a suspect message and a ping in one packet. The suspect's pending broadcasts, such as its
// refutation, are piggybacked on the ack.
func EncodeSuspectProbe(wire string, incarnation uint32, self string, addr netip.AddrPort) []byte {
	suspect, ping := EncodeAccusation(SuspectMsg, wire, incarnation, self), EncodePing(0, wire, self, addr)
	b := []byte{compoundMsg, 2}
	b = binary.BigEndian.AppendUint16(b, uint16(len(suspect)))
	b = binary.BigEndian.AppendUint16(b, uint16(len(ping)))
	return append(append(b, suspect...), ping...)
}

// EncodePing returns a ping for wire, whose ack goes to self at addr. No probe waits for the sequence number 0.
func EncodePing(seq uint32, wire, self string, addr netip.AddrPort) []byte {
	return encodeMemberlistMessage(PingMsg, &struct {
		SeqNo      uint32
		Node       string
		SourceAddr []byte
		SourcePort uint16
		SourceNode string
	}{seq, wire, addr.Addr().AsSlice(), addr.Port(), self})
}
