package dns

import "encoding/binary"

// replyWriter builds a reply in wire format: the header, a copy of the question, and complete records.
type replyWriter struct {
	q      *query
	out    []byte
	limit  int // maximum length of out, not counting the OPT record
	maxUDP int // UDP payload size advertised in the OPT record
	ttl    uint32
	flags  uint16
	static bool      // the answer has static records
	counts [3]uint16 // records per section
}

// maxRecordLen exceeds the size of any record of the fast path. A reply may overshoot its limit by this much before the
// record is removed.
const maxRecordLen = 512

const (
	answerSection = iota
	authoritySection
	additionalSection
)

// qnameOffset is the offset of the query name in a message.
const qnameOffset = headerLen

// beginReply starts a reply to q of at most limit bytes in out, which must be empty.
func (p *replyWriter) beginReply(q *query, out []byte, limit, maxUDP int) {
	*p = replyWriter{q: q, out: append(out, q.request[:q.end]...), limit: limit, maxUDP: maxUDP}
	if q.edns {
		p.limit -= optLen
	}
}

// finishReply writes the header, and an OPT record if the query had one.
func (p *replyWriter) finishReply() []byte {
	if p.q.edns {
		var flags byte
		if p.q.do {
			flags = 0x80
		}
		p.out = append(p.out, 0, 0, typeOPT, byte(p.maxUDP>>8), byte(p.maxUDP), 0, 0, flags, 0, 0, 0)
		p.counts[additionalSection]++
	}

	if p.q.mayRecurse {
		p.flags |= flagAvailable
	}

	asked := binary.BigEndian.Uint16(p.out[2:])
	binary.BigEndian.PutUint16(p.out[2:], asked&(flagRecursion|flagChecking)|flagResponse|p.flags)
	for i, n := range p.counts {
		binary.BigEndian.PutUint16(p.out[6+2*i:], n)
	}

	return p.out
}

// beginRecord starts a record whose owner name is already in the message at offset name. It returns the offset of the
// RDATA, for endRecord.
func (p *replyWriter) beginRecord(name int, rtype uint16) int {
	p.appendNamePointer(name)
	return p.appendRRHeader(rtype)
}

// appendNamePointer appends a compression pointer to offset name, which must be below 16,384 (RFC 1035, section 4.1.4).
func (p *replyWriter) appendNamePointer(name int) {
	p.out = binary.BigEndian.AppendUint16(p.out, 0xc000|uint16(name))
}

// appendRRHeader appends the fields between a record's name and its RDATA.
func (p *replyWriter) appendRRHeader(rtype uint16) int {
	p.out = append(p.out, byte(rtype>>8), byte(rtype), 0, classIN,
		byte(p.ttl>>24), byte(p.ttl>>16), byte(p.ttl>>8), byte(p.ttl), 0, 0)
	return len(p.out)
}

// endRecord completes the record whose RDATA starts at offset data. If it does not fit, the reply is cut back to begin
// and the result is false.
func (p *replyWriter) endRecord(section, begin, data int) bool {
	if len(p.out) > p.limit {
		p.out = p.out[:begin]
		return false
	}
	binary.BigEndian.PutUint16(p.out[data-2:], uint16(len(p.out)-data))
	p.counts[section]++
	return true
}

// addAddrRecords adds the addresses of the queried family. They are rotated by the query ID, which clients choose at
// random, to spread the load of clients that use only the first one.
func (p *replyWriter) addAddrRecords(all packedAddrs) {
	packed, size := all.v4, 4
	switch p.q.qtype {
	case typeAAAA:
		packed, size = all.v6, 16
	case typeA:
	default:
		return
	}

	n := len(packed) / size
	if n == 0 {
		return
	}

	for i, from := 0, int(binary.BigEndian.Uint16(p.q.request))%n; i < n; i++ {
		begin, at := len(p.out), size*((from+i)%n)
		data := p.beginRecord(qnameOffset, p.q.qtype)
		p.out = append(p.out, packed[at:at+size]...)
		if !p.endRecord(answerSection, begin, data) {
			p.flags |= flagTruncated
			return
		}
	}
}

func (p *replyWriter) appendLabel(l string) { p.out = append(append(p.out, byte(len(l))), l...) }

// appendEndpointLabel appends the label of the i-th endpoint.
func (p *replyWriter) appendEndpointLabel(r *serviceRecord, i int) {
	length := len(p.out)
	p.out = r.appendHostLabel(append(p.out, 0), i)
	p.out[length] = byte(len(p.out) - length - 1)
}
