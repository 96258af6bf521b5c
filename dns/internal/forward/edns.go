package forward

import (
	"slices"
	"time"
)

// ednsMemory is how long an observation about an upstream's support for EDNS holds (RFC 6891, section 6.2.2).
const ednsMemory = time.Minute

func (fl *flight) wantsDNSSEC() bool { return fl.key[len(fl.key)-1]&flagDO != 0 }

// omitsEDNS reports whether the next try at u goes without an OPT record.
func (fl *flight) omitsEDNS(u *upstream, now time.Duration) bool {
	switch {
	case slices.ContainsFunc(fl.tries, func(x *exchange) bool { return x.to == u && x.avoidEDNS }):
		return true
	case fl.wantsDNSSEC() && u.ednsWorksUntil > 0: // a lost packet must not cost the signatures
		return false
	case !fl.wantsDNSSEC() && now < u.noEDNSUntil:
		return true
	}
	return fl.unansweredTries(u)%2 == 1 // silence may be due to EDNS or not, so tries alternate
}

// mayHaveRejectedEDNS reports whether the error reply r is worth a try without EDNS (RFC 6891, section 7). An OPT
// record in it proves nothing by itself, because some servers send the query back with an error code.
func (x *exchange) mayHaveRejectedEDNS(r *reply) bool {
	return !x.noEDNS && isEDNSRejection(r.rcode) && (r.rcode == rcodeFormErr || !r.hasOPT || x.to.ednsWorksUntil == 0)
}

// isEDNSRejection reports whether servers that do not know EDNS reply to it with rcode.
func isEDNSRejection(rcode int) bool {
	return rcode == rcodeFormErr || rcode == rcodeServFail || rcode == rcodeNotImp
}

// noteEDNSSupport records what an answer to x shows about its upstream.
func (x *exchange) noteEDNSSupport(now time.Duration) {
	x.avoidEDNS = x.noEDNS
	switch u := x.to; {
	case !x.noEDNS:
		u.ednsWorksUntil, u.noEDNSUntil = now+ednsMemory, 0
	case now >= u.ednsWorksUntil && x.sent >= u.noEDNSUntil: // never extended, so that EDNS is tried again
		u.noEDNSUntil = now + ednsMemory
	}
}
