package dns

import (
	"encoding/binary"
	"hash/maphash"
	"net/netip"
	"sync/atomic"
	"time"
)

// maxRateLimit is the highest rate, in responses per second.
const maxRateLimit = 1_000_000

const (
	rateBuckets    = 1 << 16
	bucketTimeBits = 48 // enough for nine years in microseconds
)

// rateLimiter implements response rate limiting per client network and response class. Its table has a fixed size.
// Networks that collide in a bucket reset each other's count, which errs on the side of answering.
type rateLimiter struct {
	step  uint64 // microseconds per response
	seed  maphash.Seed
	start time.Time

	// The upper bits identify the bucket's owner. The lower bits are the time at which all its responses so far would
	// have been sent at the configured rate.
	buckets [rateBuckets]atomic.Uint64
}

// newRateLimiter allows rate responses per second, 1 to maxRateLimit.
func newRateLimiter(rate int) *rateLimiter {
	return &rateLimiter{step: uint64(maxRateLimit / rate), seed: maphash.MakeSeed(), start: time.Now()}
}

// allowResponse reports whether client may get a response of this kind now. The burst is one second's worth. Clients
// are grouped by IPv4 /24 or IPv6 /56.
func (l *rateLimiter) allowResponse(client netip.Addr, kind byte, now time.Time) bool {
	a := client.As16()
	var key [9]byte
	if client.Is4() {
		copy(key[:], a[12:15])
	} else {
		copy(key[:], a[:7])
	}

	key[8] = kind
	hash := maphash.Bytes(l.seed, key[:])

	bucket, tag := &l.buckets[hash%rateBuckets], hash>>bucketTimeBits<<bucketTimeBits
	at := uint64(now.Sub(l.start).Microseconds()) + 1
	for {
		old := bucket.Load()
		until := at
		if old>>bucketTimeBits<<bucketTimeBits == tag {
			until = max(until, old&(1<<bucketTimeBits-1))
		}
		if until > at+uint64(time.Second/time.Microsecond) {
			return false
		}

		if bucket.CompareAndSwap(old, tag|(until+l.step)) {
			return true
		}
	}
}

// applyRateLimit returns reply unchanged or, if the client is over its limit, truncated or nil.
func (s *Server) applyRateLimit(c *counters, client netip.Addr, edns bool, reply []byte, now time.Time) []byte {
	if reply == nil || s.limiter == nil || s.limiter.allowResponse(client, responseClass(reply), now) {
		return reply
	}
	if c.limited.Add(1)%2 == 0 {
		return nil
	}

	c.truncated.Add(1)
	end, opt := questionEnd(reply), reply[len(reply):]
	if edns && len(reply) >= end+optLen {
		opt = reply[len(reply)-optLen:] // the OPT record must stay (RFC 6891, section 7)
	}

	reply = append(reply[:end], opt...)
	reply[2] |= flagTruncated >> 8
	binary.BigEndian.PutUint16(reply[4:], uint16(min(end-headerLen, 1)))
	clear(reply[6:headerLen])
	reply[headerLen-1] = byte(len(opt) / optLen)
	return reply
}

// responseClass returns the class for rate limiting: the rcode, with a separate class for NODATA.
func responseClass(reply []byte) byte {
	if rcode := reply[3] & 0xf; rcode != 0 || binary.BigEndian.Uint16(reply[6:]) > 0 {
		return rcode
	}
	return 0xff
}
