package dns

import (
	"bytes"
	"net"

	mdns "github.com/miekg/dns"
)

// specialUseTTL is the TTL of answers for special-use names, in seconds.
const specialUseTTL = 3600

// answerSpecialUse returns the reply for a name that must not be forwarded, or nil. Names under localhost have the
// loopback addresses (RFC 6761, section 6.3), and those under onion do not exist (RFC 7686, section 2). wire is in
// lower case.
func answerSpecialUse(router *suffixTable[Source], wire []byte, qtype uint16) []byte {
	var apex string
	switch {
	case bytes.HasSuffix(wire, []byte("\x09localhost\x00")):
		apex = "localhost."
	case bytes.HasSuffix(wire, []byte("\x05onion\x00")):
		apex = "onion."
	default:
		return nil
	}

	name, _, err := mdns.UnpackDomainName(wire, 0)
	if err != nil || !mdns.IsSubDomain(apex, name) || hasRouteBelowRoot(router, name) {
		// A route to Tor's resolver, say.
		return nil
	}

	m := new(mdns.Msg).SetQuestion(name, qtype)
	m.Response, m.Authoritative, m.RecursionAvailable, m.Compress = true, true, true, true
	h := mdns.RR_Header{Name: name, Rrtype: qtype, Class: classIN, Ttl: specialUseTTL}
	switch {
	case apex == "onion.":
		m.Rcode = mdns.RcodeNameError
	case qtype == typeA:
		m.Answer = []mdns.RR{&mdns.A{Hdr: h, A: net.IPv4(127, 0, 0, 1)}}
	case qtype == typeAAAA:
		m.Answer = []mdns.RR{&mdns.AAAA{Hdr: h, AAAA: net.IPv6loopback}}
	}

	if len(m.Answer) == 0 {
		h.Name, h.Rrtype = apex, typeSOA
		m.Ns = []mdns.RR{&mdns.SOA{
			Hdr:     h,
			Ns:      "localhost.",
			Mbox:    "nobody.invalid.",
			Serial:  1,
			Refresh: soaRefresh,
			Retry:   soaRetry,
			Expire:  soaExpire,
			Minttl:  specialUseTTL,
		}}
	}

	return packTruncated(m, minUDPSize)
}
