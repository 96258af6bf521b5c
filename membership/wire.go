package membership

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"errors"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/membership/internal/identity"
)

// memberlist knows a member by its wire name, name~boot, so a restart is a new node to it and never an address
// conflict. A boot id has 16 characters: 48 bits of Unix milliseconds and 32 random bits, in an order-preserving
// alphabet.
const bootLen = 16

var bootEncoding = base32.NewEncoding("0123456789abcdefghijklmnopqrstuv").WithPadding(base32.NoPadding)

func newBoot(now time.Time) string {
	b := binary.BigEndian.AppendUint64(nil, uint64(now.UnixMilli())<<16)[:6]
	b = append(b, 0, 0, 0, 0)
	_, _ = rand.Read(b[6:]) // never fails
	return bootEncoding.EncodeToString(b)
}

func wireName(name, boot string) string { return name + "~" + boot }

func splitWireName(wire string) (name, boot string, ok bool) {
	name, boot, ok = strings.Cut(wire, "~")
	if !ok || len(boot) != bootLen || !isValidMemberName(name) {
		return "", "", false
	}

	for _, c := range []byte(boot) {
		if (c < '0' || c > '9') && (c < 'a' || c > 'v') {
			return "", "", false
		}
	}

	return name, boot, true
}

// nodeMeta is our metadata in memberlist's alive messages.
type nodeMeta struct {
	gen         uint32 // generation: orders the boots of one name, ahead of the boot id
	long        bool   // the attributes are too long to gossip
	health      uint8  // 0 to 7, as in Stats
	rev         uint64 // of the attributes
	hash        digest // of the encoded attributes
	incarnation uint32 // counts the boot's announcements
}

const (
	metaVersion        = 1
	metaLen            = 1 + 1 + 4 + 8 + 16 // version, flags, gen, rev, hash
	metaLong           = 1                  // flag
	metaHasIncarnation = 2                  // flag: the incarnation follows the hash
	metaHealthShift    = 2                  // position of the health within the flags
)

func (m nodeMeta) encode() []byte {
	b := make([]byte, 0, metaLen+4)
	flags := metaHasIncarnation | m.health<<metaHealthShift
	if m.long {
		flags |= metaLong
	}
	b = append(b, metaVersion, flags)
	b = binary.BigEndian.AppendUint32(b, m.gen)
	b = binary.BigEndian.AppendUint64(b, m.rev)
	return binary.BigEndian.AppendUint32(append(b, m.hash[:]...), m.incarnation)
}

// encodeForViewHash omits health and incarnation. They change while the network is bad, and a lost update of them does
// not justify a push/pull.
func (m nodeMeta) encodeForViewHash() []byte {
	m.health, m.incarnation = 0, 0
	return m.encode()
}

// decodeMeta ignores trailing bytes, so that a later version can append fields.
func decodeMeta(b []byte) (m nodeMeta, ok bool) {
	if len(b) < metaLen || b[0] < metaVersion {
		return m, false
	}

	m.long = b[1]&metaLong != 0
	m.gen = binary.BigEndian.Uint32(b[2:])
	m.rev = binary.BigEndian.Uint64(b[6:])
	copy(m.hash[:], b[14:])

	m.health = b[1] >> metaHealthShift & 7
	if b[1]&metaHasIncarnation != 0 && len(b) >= metaLen+4 {
		m.incarnation = binary.BigEndian.Uint32(b[metaLen:])
	}

	return m, true
}

// digest is a truncated SHA-256, long enough to resist second-preimage attacks.
type digest [16]byte

func hashAttributes(b []byte) (d digest) {
	if len(b) > 0 {
		h := sha256.Sum256(b)
		copy(d[:], h[:])
	}
	return d
}

// Types of our gossip messages, which memberlist carries as user messages. A message is the type, a length-prefixed
// wire name, and the fields listed here. internal/identity parses the same layout, and owns type 4.
const (
	msgAttributes  = 1 // revision, attributes
	msgIntent      = 2 // kind, sequence number, age in seconds
	msgPublication = 3 // sequence number, length-prefixed topic, data
	msgCoordinate  = 5 // compactCoordinate
	msgVerdict     = 6 // memberlist's incarnation
)

const (
	maxMessageBytes       = maxAttributes + 256
	maxGossipedAttributes = 900     // attributes longer than that are fetched, not broadcast
	maxPushPullBytes      = 1 << 20 // of our messages in one push/pull
	maxIntentAge          = 2 * 366 * 24 * time.Hour
)

// attributeRecord is one revision of a member's encoded attributes. Only that member creates it; the highest revision
// wins.
type attributeRecord struct {
	wire string
	rev  uint64
	raw  []byte
}

// publication is a message sent with Publish.
type publication struct {
	wire  string
	seq   uint64 // from 1
	topic string
	data  []byte
}

func (p publication) encodeMessage() []byte {
	b := appendMessageHeader(make([]byte, 0, 11+len(p.wire)+len(p.topic)+len(p.data)), msgPublication, p.wire)
	b = binary.BigEndian.AppendUint64(b, p.seq)
	return append(append(append(b, byte(len(p.topic))), p.topic...), p.data...)
}

// coordinateReport is a member's coordinate as relayed by another member.
type coordinateReport struct {
	wire string
	at   compactCoordinate
}

func (s coordinateReport) encodeMessage() []byte {
	return s.at.appendEncoded(appendMessageHeader(nil, msgCoordinate, s.wire))
}

func (v verdict) encodeMessage() []byte {
	return binary.BigEndian.AppendUint32(appendMessageHeader(nil, msgVerdict, v.wire), v.incarnation)
}

// intentKind is the reason why a member departs.
type intentKind uint8

const (
	intentNone   intentKind = iota // it stays; also refutes a Forget
	intentStop                     // Shutdown
	intentForget                   // Forget, called on another member
	intentLeave                    // Leave
)

// intent announces a departure, or revokes one. The higher sequence number wins, then the higher kind. An intent
// carries its age so that all members reap it at the same time; otherwise they would keep relearning it from each
// other.
type intent struct {
	wire      string
	kind      intentKind
	seq       uint64
	age       time.Duration
	signature []byte // only with Config.TLS
}

func (i intent) overrides(kind intentKind, seq uint64) bool {
	return i.seq > seq || i.seq == seq && i.kind > kind
}

func appendMessageHeader(b []byte, kind byte, wire string) []byte {
	b = append(b, kind, byte(len(wire)))
	return append(b, wire...)
}

func (r attributeRecord) encodeMessage() []byte {
	b := appendMessageHeader(make([]byte, 0, 2+len(r.wire)+8+len(r.raw)), msgAttributes, r.wire)
	b = binary.BigEndian.AppendUint64(b, r.rev)
	return append(b, r.raw...)
}

func (i intent) encodeMessage() []byte {
	b := appendMessageHeader(nil, msgIntent, i.wire)
	b = append(b, byte(i.kind))
	b = binary.BigEndian.AppendUint64(b, i.seq)
	return append(binary.BigEndian.AppendUint32(b, uint32(min(max(i.age/time.Second, 0), maxIntentAge/time.Second))),
		i.signature...)
}

var errMalformedMessage = errors.New("membership: malformed message")

// decodeGossipMessage returns an attributeRecord, intent, publication, verdict or coordinateReport that shares no
// memory with b. For an unknown type it returns nil and no error.
func decodeGossipMessage(b []byte) (any, error) {
	kind, wire, rest, err := splitMessageHeader(b)
	if err != nil {
		return nil, err
	}

	switch kind {
	case msgAttributes:
		if len(rest) < 8 || len(rest) > 8+maxAttributes {
			return nil, errMalformedMessage
		}
		return attributeRecord{wire, binary.BigEndian.Uint64(rest), bytes.Clone(rest[8:])}, nil
	case msgIntent:
		if len(rest) < 13 || len(rest) > 13+identity.SignatureLen+255 || intentKind(rest[0]) > intentLeave {
			return nil, errMalformedMessage
		}
		age := min(time.Duration(binary.BigEndian.Uint32(rest[9:]))*time.Second, maxIntentAge)
		return intent{wire, intentKind(rest[0]), binary.BigEndian.Uint64(rest[1:]), age, bytes.Clone(rest[13:])}, nil
	case msgPublication:
		if len(rest) < 9 || len(rest) < 9+int(rest[8]) || len(rest) > 9+MaxMessage+identity.SignatureLen ||
			binary.BigEndian.Uint64(rest) == 0 {
			return nil, errMalformedMessage
		}

		return publication{
			wire,
			binary.BigEndian.Uint64(rest),
			string(rest[9 : 9+int(rest[8])]),
			bytes.Clone(rest[9+int(rest[8]):]),
		}, nil
	case msgVerdict:
		if len(rest) < 4 {
			return nil, errMalformedMessage
		}
		return verdict{wire: wire, incarnation: binary.BigEndian.Uint32(rest)}, nil
	case msgCoordinate:
		if at, ok := decodeCoordinate(rest); ok {
			return coordinateReport{wire, at}, nil
		}
	}

	return nil, nil
}

// splitMessageHeader is the inverse of appendMessageHeader.
func splitMessageHeader(b []byte) (kind byte, wire string, rest []byte, err error) {
	if len(b) < 2 || len(b) > maxMessageBytes || len(b) < 2+int(b[1]) {
		return 0, "", nil, errMalformedMessage
	}
	wire = string(b[2 : 2+int(b[1])])
	if _, _, ok := splitWireName(wire); !ok {
		return 0, "", nil, errMalformedMessage
	}
	return b[0], wire, b[2+int(b[1]):], nil
}

// pushPullVersion is the first byte of our push/pull payload. The sender's wire name and the messages follow, each with
// a length prefix.
const pushPullVersion = 1

func newPushPullState(sender string) []byte {
	b := append(make([]byte, 0, 4<<10), pushPullVersion, byte(len(sender)))
	return append(b, sender...)
}

func appendToPushPull(b, msg []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(msg)))
	return append(b, msg...)
}

// decodePushPull calls f with each message of a push/pull payload, and returns the sender.
func decodePushPull(b []byte, f func(any)) (sender string, err error) {
	if len(b) < 2 || b[0] < pushPullVersion || len(b) < 2+int(b[1]) {
		return "", errMalformedMessage
	}

	sender, b = string(b[2:2+int(b[1])]), b[2+int(b[1]):]
	if _, _, ok := splitWireName(sender); !ok {
		return "", errMalformedMessage
	}

	for len(b) > 0 {
		if len(b) < 4 {
			return "", errMalformedMessage
		}

		n := binary.BigEndian.Uint32(b)
		b = b[4:]
		if uint64(n) > uint64(len(b)) {
			return "", errMalformedMessage
		}

		m, err := decodeGossipMessage(b[:n])
		if err != nil {
			return "", err
		}
		if m != nil {
			f(m)
		}

		b = b[n:]
	}

	return sender, nil
}
