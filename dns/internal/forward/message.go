package forward

import (
	"encoding/binary"
	"math/rand/v2"
)

const (
	headerLen = 12
	maxName   = 255
	udpSize   = 1232 // avoids IP fragmentation (DNS flag day 2020)
	plainSize = 512  // the limit for UDP without EDNS

	typeNS, typeSOA, typeOPT, typeANY = 2, 6, 41, 255

	sectionAnswer, sectionAuthority, sectionAdditional = 0, 1, 2

	rcodeSuccess, rcodeFormErr, rcodeServFail, rcodeNXDomain, rcodeNotImp, rcodeRefused = 0, 1, 2, 3, 4, 5
)

// Question identifies a query and its cache entry.
type Question struct {
	Name  []byte // in wire format, uncompressed and in lower case; not retained
	Type  uint16
	Class uint16
	DO    bool // DNSSEC OK
	CD    bool // Checking Disabled
}

const (
	flagDO = 1 << iota
	flagCD

	maxKey = maxName + 5
)

// appendKey appends the key for flights and the cache: the question in wire format, and a byte of flags.
func (q *Question) appendKey(dst []byte) []byte {
	var flags byte
	if q.DO {
		flags |= flagDO
	}
	if q.CD {
		flags |= flagCD
	}
	dst = append(dst, q.Name...)
	return append(dst, byte(q.Type>>8), byte(q.Type), byte(q.Class>>8), byte(q.Class), flags)
}

// appendHeader writes a header with one question, that of key.
func appendHeader(dst, key []byte, flags, rcode byte) []byte {
	if key[len(key)-1]&flagCD != 0 {
		rcode |= 0x10
	}
	dst = append(dst, 0, 0, flags, rcode, 0, 1, 0, 0, 0, 0, 0, 0)
	return append(dst, key[:len(key)-1]...)
}

// buildFailure builds a reply with rcode and no records.
func buildFailure(key []byte, rcode byte) []byte {
	return appendHeader(nil, key, 0x81, 0x80|rcode) // QR and RD; RA
}

// buildUpstreamQuery builds the message for an upstream. Its OPT record has only the payload size and DO; clients'
// options are never forwarded. AD asks the upstream to report whether it validated the answer (RFC 6840, section 5.7).
func buildUpstreamQuery(key []byte, noEDNS, randomCase bool) []byte {
	msg := appendHeader(make([]byte, 0, headerLen+len(key)+10), key, 0x01, 0x20) // RD; AD
	if randomCase {
		randomizeCase(msg[headerLen : len(msg)-4])
	}
	if noEDNS {
		return msg
	}

	msg[11] = 1
	do := key[len(key)-1] & flagDO << 7
	return append(msg, 0, 0, typeOPT, udpSize>>8, udpSize&0xff, 0, 0, do, 0, 0, 0)
}

// randomizeCase applies 0x20 encoding to a name. Length octets are never letters.
func randomizeCase(name []byte) {
	for i, c := range name {
		if 'a' <= c && c <= 'z' && rand.Uint32()&1 != 0 {
			name[i] = c - 'a' + 'A'
		}
	}
}

func lowerASCII(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		c += 'a' - 'A'
	}
	return c
}

// echoesQuestion reports whether a reply's question equals the query's. Case matters only if exact is set.
func echoesQuestion(question, query []byte, exact bool) bool {
	if headerLen+len(question) > len(query) {
		return false
	}

	asked := query[headerLen : headerLen+len(question)]
	name := len(question) - 4
	for i, c := range question {
		if c != asked[i] && (exact || i >= name || lowerASCII(c) != lowerASCII(asked[i])) {
			return false
		}
	}

	return true
}

// reply is an upstream's reply, parsed as far as the forwarder needs.
type reply struct {
	msg       []byte // without the OPT record and anything after it
	question  []byte // of msg: name, type and class
	rcode     int    // including the extended bits from EDNS
	truncated bool
	partial   bool     // truncated, but with some records of the query type
	ttls      []uint16 // offsets of the TTLs in msg
	ttl       uint32   // the lowest TTL
	answered  bool     // it has a record of the query type
	lame      bool     // no error and no answer records, from a server that claims neither authority nor recursion
	hasOPT    bool
	hasNS     bool   // the authority section has an NS record
	hasSOA    bool   // the authority section has an SOA record
	minimum   uint32 // the SOA's negative TTL
}

func (r *reply) messageID() uint16 { return binary.BigEndian.Uint16(r.msg) }

// isFailure reports whether the reply is an error, a referral or truncated, and so neither a positive nor a negative
// answer.
func (r *reply) isFailure() bool {
	return r.rcode != rcodeSuccess && r.rcode != rcodeNXDomain || r.isReferral() || r.truncated
}

// isReferral reports whether the reply only names other servers (RFC 2308, section 2.2).
func (r *reply) isReferral() bool { return r.lame && r.hasNS && !r.hasSOA }

// parse parses msg and rewrites it in place for clients. It returns false unless msg is a well-formed reply to one
// question. A rejection of EDNS may lack the question, and a truncated reply may be malformed after it.
func (r *reply) parse(msg []byte) bool {
	*r = reply{msg: msg, ttls: r.ttls[:0], ttl: 1<<32 - 1}
	if len(msg) < headerLen || msg[2]>>3 != 0x10 { // QR, opcode QUERY
		return false
	}

	switch n := binary.BigEndian.Uint16(msg[4:]); {
	case n == 0 && isEDNSRejection(int(msg[3]&0xf)):
		r.rcode = int(msg[3] & 0xf)
		return true
	case n != 1:
		return false
	}

	off, ok := skipName(msg, headerLen)
	if !ok || off+4 > len(msg) {
		return false
	}

	r.question = msg[headerLen : off+4]
	r.rcode = int(msg[3] & 0xf)
	r.truncated = msg[2]&0x02 != 0
	if !r.parseSections(off + 4) {
		// A long reply may have been cut without TC: by its sender, on the way, or by the receive buffer.
		r.truncated = r.truncated || len(msg) >= plainSize
		return r.truncated
	}

	r.partial = r.truncated && r.answered
	hasAuthority, hasRecursion := msg[2]&0x04 != 0, msg[3]&0x80 != 0
	r.lame = r.rcode == rcodeSuccess && binary.BigEndian.Uint16(msg[6:]) == 0 && !hasAuthority && !hasRecursion

	msg[2] = 0x81 | msg[2]&0x02 // not authoritative
	msg[3] = msg[3]&0x3f | 0x80 // recursion is available; AD, CD and rcode stay
	return true
}

// parseSections reads the three sections, which begin at off.
func (r *reply) parseSections(off int) bool {
	msg, cut := r.msg, 0
	for section := sectionAnswer; section <= sectionAdditional; section++ {
		for i := range binary.BigEndian.Uint16(msg[6+2*section:]) {
			rec, ok := scanRR(msg, off)
			if !ok {
				return false
			}

			if rec.kind == typeOPT {
				if section != sectionAdditional || cut > 0 {
					return false
				}
				r.hasOPT = true
				r.rcode |= int(msg[rec.ttl]) << 4
				// Later records are cut too, since their names may point past OPT. They are only additional records.
				cut = off
				binary.BigEndian.PutUint16(msg[10:], i)
			}

			if cut == 0 {
				r.noteRecord(section, rec)
			}

			off = rec.end
		}
	}

	if cut > 0 {
		off = cut
	}

	r.msg = msg[:off]
	return true
}

// noteRecord collects what the cache needs from a record.
func (r *reply) noteRecord(section int, rec record) {
	r.ttl = min(r.ttl, binary.BigEndian.Uint32(r.msg[rec.ttl:])) // TTLs are unsigned (RFC 8767, section 4)
	r.ttls = append(r.ttls, uint16(rec.ttl))
	asked := binary.BigEndian.Uint16(r.question[len(r.question)-4:])
	switch {
	case section == sectionAnswer && (rec.kind == asked || asked == typeANY):
		r.answered = true
	case section == sectionAuthority && rec.kind == typeNS:
		r.hasNS = true
	case section == sectionAuthority && rec.kind == typeSOA && rec.end-rec.ttl >= 6+22:
		r.hasSOA = true
		r.minimum = binary.BigEndian.Uint32(r.msg[rec.end-4:])
	}
}

func (r *reply) isPositive() bool { return r.rcode == rcodeSuccess && r.answered }

// cacheTTL returns the reply's TTL in seconds. ok is false for a negative answer without an SOA record, which must not
// be cached (RFC 2308, section 5).
func (r *reply) cacheTTL() (seconds uint32, ok bool) {
	if r.isPositive() {
		return r.ttl, true
	}
	return min(r.ttl, r.minimum), r.hasSOA
}

// setTTLs writes one TTL into all records.
func setTTLs(msg []byte, ttls []uint16, ttl uint32) {
	for _, off := range ttls {
		binary.BigEndian.PutUint32(msg[off:], ttl)
	}
}

// Truncate cuts a Forwarder's reply after the last complete record that fits in size bytes. It sets TC if it removes an
// answer record or the SOA record of a negative answer (RFC 2181, section 9).
func Truncate(reply []byte, size int) []byte {
	off, ok := skipName(reply, headerLen)
	if len(reply) <= size || !ok {
		return reply
	}

	off += 4
	answers := binary.BigEndian.Uint16(reply[6:])
	for section := sectionAnswer; section <= sectionAdditional; section++ {
		for i := range binary.BigEndian.Uint16(reply[6+2*section:]) {
			rec, ok := scanRR(reply, off)
			if ok && rec.end <= size {
				off = rec.end
				continue
			}

			if section == sectionAnswer || section == sectionAuthority && answers == 0 {
				reply[2] |= 0x02
			}

			binary.BigEndian.PutUint16(reply[6+2*section:], i)
			clear(reply[8+2*section : headerLen])
			return reply[:off]
		}
	}

	return reply[:off]
}

type record struct {
	kind uint16
	ttl  int // offset of the TTL
	end  int
}

func scanRR(msg []byte, off int) (record, bool) {
	off, ok := skipName(msg, off)
	if !ok || off+10 > len(msg) {
		return record{}, false
	}
	end := off + 10 + int(binary.BigEndian.Uint16(msg[off+8:]))
	return record{binary.BigEndian.Uint16(msg[off:]), off + 4, end}, end <= len(msg)
}

// skipName returns the end of the name at off. The target of a compression pointer must end before the name begins.
// That rules out loops, and keeps the name valid if the message is cut after it.
func skipName(msg []byte, off int) (end int, ok bool) {
	start, limit := off, len(msg)
	for length := 0; off < limit && length < maxName; {
		switch c := int(msg[off]); {
		case c == 0:
			return max(end, off+1), true
		case c >= 0xc0:
			if off+1 >= limit {
				return 0, false
			}
			end = max(end, off+2)
			off = c&0x3f<<8 | int(msg[off+1])
			if off < headerLen || off >= start {
				return 0, false
			}
			start, limit = off, start
		case c > 63:
			return 0, false
		default:
			length += 1 + c
			off += 1 + c
		}
	}

	return 0, false
}
