package dns

import (
	"encoding/binary"
	"time"

	mdns "github.com/miekg/dns"
)

// Sizes, header flags (RFC 1035, section 4.1.1), and the record types that the fast path knows.
const (
	headerLen  = 12
	optLen     = 11
	maxName    = 254 // as text with the trailing dot; 255 octets in wire format
	minUDPSize = 512 // UDP limit of a client without EDNS (RFC 1035, section 4.2.1)

	flagResponse      = 1 << 15
	flagOpcode        = 0xf << 11
	flagAuthoritative = 1 << 10
	flagTruncated     = 1 << 9
	flagRecursion     = 1 << 8
	flagAvailable     = 1 << 7 // RA
	flagAuthentic     = 1 << 5 // AD, and CD (RFC 4035, section 3.2)
	flagChecking      = 1 << 4

	classIN  = 1
	typeA    = 1
	typeSOA  = 6
	typePTR  = 12
	typeAAAA = 28
	typeSRV  = 33
	typeOPT  = 41
	typeIXFR = 251 // the first of the meta types, which ask for several types
	typeANY  = 255
)

// query is a parsed request. Most requests are "ordinary": one question of class IN, a name of letters, digits, hyphens
// and underscores, and at most an OPT record. parseOrdinary fills in the remaining fields only for those; replySlow
// does it for the others.
type query struct {
	request  []byte
	valid    bool // it has a header and is not a response
	ordinary bool
	source   Source // nil if no route matches

	end   int // offset of the end of the question
	qtype uint16
	edns  bool
	do    bool
	size  int // the client's UDP payload size
	view  *View

	mayRecurse bool   // the client is in Config.Recursion, so the reply has RA
	searched   string // the name that a server-side search has led to; "": the query is no search

	alias  *mdns.Msg // the answer so far, if it ends in a CNAME whose target belongs to an asyncSource
	target []byte    // that target in wire format

	rerouteUntil time.Time // zero unless the query was rerouted

	text   [maxName]byte // buffer for name
	name   []byte        // the query name as lower-case text
	labels int
	starts [maxName/2 + 1]uint8 // offsets in name of its labels and its end
}

// foldTable maps an octet of a name to lower case, or to 0 if the name needs the slow path.
var foldTable = func() (t [256]byte) {
	for c := range t {
		switch b := byte(c); {
		case b >= 'a' && b <= 'z', b >= '0' && b <= '9', b == '-', b == '_':
			t[c] = b
		case b >= 'A' && b <= 'Z':
			t[c] = b + 'a' - 'A'
		}
	}
	return t
}()

// parseOrdinary parses a valid request and reports whether it is ordinary.
func (q *query) parseOrdinary() bool {
	request := q.request

	// counts holds the header's four 16-bit counts: questions, answers, authority records and additional records.
	// Without its lowest bit, it equals 1<<47 only for exactly one question, at most one additional record (the OPT
	// record of EDNS), and no other record.
	counts := binary.BigEndian.Uint64(request[4:])
	if binary.BigEndian.Uint16(request[2:])&flagOpcode != 0 || counts>>1 != 1<<47 || !q.parseQName() {
		return false
	}

	rest := request[q.end:]
	if len(rest) < 4 || binary.BigEndian.Uint16(rest[2:]) != classIN {
		return false
	}

	q.qtype = binary.BigEndian.Uint16(rest)
	q.end += 4
	return q.parseOPT(rest[4:], counts&1 == 1) && (q.qtype < typeIXFR || q.qtype > typeANY)
}

// parseQName parses the query name and sets q.end to the offset after it.
func (q *query) parseQName() bool {
	msg, at, n := q.request, headerLen, 0
	for q.labels = 0; at < len(msg) && msg[at] != 0; q.labels++ {
		size := int(msg[at])
		if size > 63 || at+size >= len(msg) || n+size+1 > maxName {
			return false
		}

		label := msg[at+1 : at+1+size]
		text := q.text[n:][:len(label)]
		for i, c := range label {
			text[i] = foldTable[c]
			if text[i] == 0 {
				return false
			}
		}

		q.starts[q.labels] = uint8(n)
		n += size
		q.text[n] = '.'
		n, at = n+1, at+1+size
	}

	q.starts[q.labels] = uint8(n)
	q.name, q.end = q.text[:n], at+1
	return n > 0 && at < len(msg)
}

// parseOPT parses what follows the question: an OPT record (RFC 6891, section 6.1.2), or nothing.
func (q *query) parseOPT(rest []byte, edns bool) bool {
	q.edns, q.do, q.size = edns, false, minUDPSize
	if !edns {
		return len(rest) == 0
	}

	const version, options = 6, 9
	if len(rest) < optLen || rest[0] != 0 || binary.BigEndian.Uint16(rest[1:]) != typeOPT || rest[version] != 0 ||
		len(rest) != optLen+int(binary.BigEndian.Uint16(rest[options:])) {
		return false
	}

	for o := rest[optLen:]; len(o) > 0; { // options are ignored, whatever they contain
		if len(o) < 4 || len(o) < 4+int(binary.BigEndian.Uint16(o[2:])) {
			return false
		}
		o = o[4+int(binary.BigEndian.Uint16(o[2:])):]
	}

	q.do = rest[7]&0x80 != 0
	q.size = max(int(binary.BigEndian.Uint16(rest[3:])), minUDPSize)
	return true
}
