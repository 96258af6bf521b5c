package forward

import (
	"bytes"
	"encoding/binary"
	"hash/maphash"
	"math/bits"
	"sync"
	"time"
)

const (
	// TTL of stale answers, and how long they are served without a new attempt (RFC 8767, section 5).
	staleTTL   = 30 * time.Second
	failureTTL = time.Second // minimum time to cache a failure (RFC 9520)

	entryOverhead    = 144 // bytes per entry besides its message: the struct and its map slot
	fallbackOverhead = 64  // further bytes for the mark of a fallback answer
	minShard         = 256 << 10
	maxShards        = 64
)

// cache stores complete replies by question. Each shard has its own lock and share of the bytes, and evicts by SIEVE
// (Zhang et al., NSDI 2024): a hand moves along a FIFO queue and removes the first entry that has had no hit since its
// last pass. A hit moves nothing.
//
// Times are durations since the Forwarder started.
type cache struct {
	seed     maphash.Seed
	shards   []shard
	maxStale time.Duration
	prefetch int // hits after which an answer is refreshed before it expires; below 1: never
}

type shard struct {
	mu             sync.Mutex
	entries        map[uint64]*cacheEntry // by hash of the key; on a collision the later entry wins
	oldest, newest *cacheEntry
	hand           *cacheEntry // next candidate for eviction; nil: the oldest
	size, used     int         // bytes
	hits, stale    uint64
	_              [64]byte // padding against false sharing
}

type cacheEntry struct {
	body    []byte // the reply, then the offsets of its TTLs, two bytes each; immutable
	end     int    // length of the reply
	flags   byte   // last byte of the key; the rest of the key is in the reply
	failure bool   // a cached resolution failure

	fallback *fallback // nil: the answer stands in for no other

	// The shard's lock guards these.
	visited    bool
	prefetched bool // a prefetch has started
	hits       uint32
	prefetchAt time.Duration // earliest time for a prefetch
	expires    time.Duration
	staleUntil time.Duration // until then it is served although it has expired

	confirmedUntil time.Duration // staleUntil of OrderListed, whose Forwarder repeats the answer itself

	hash         uint64
	older, newer *cacheEntry
}

func newAnswerCache(size int, maxStale time.Duration, prefetch int) *cache {
	n := 1 << max(bits.Len(uint(max(size, 0)/minShard))-1, 0)
	c := &cache{
		seed:     maphash.MakeSeed(),
		shards:   make([]shard, min(n, maxShards)),
		maxStale: max(maxStale, 0),
		prefetch: prefetch,
	}
	for i := range c.shards {
		c.shards[i].entries = map[uint64]*cacheEntry{}
		c.shards[i].size = size / len(c.shards)
	}

	return c
}

func (c *cache) shardFor(key []byte) (*shard, uint64) {
	h := maphash.Bytes(c.seed, key)
	return &c.shards[h%uint64(len(c.shards))], h
}

// findEntry returns the entry for key, or nil. The caller holds mu.
func (s *shard) findEntry(key []byte, hash uint64) *cacheEntry {
	e := s.entries[hash]
	if e == nil {
		return nil
	}
	question, flags := key[:len(key)-1], key[len(key)-1]
	if e.flags != flags || !bytes.HasPrefix(e.body[headerLen:e.end], question) {
		return nil
	}
	return e
}

// lookupAnswer appends the cached answer for key to dst. prefetch is true for the one caller that should refresh the
// entry.
func (c *cache) lookupAnswer(dst, key []byte, now time.Duration) (reply []byte, found, prefetch bool) {
	s, hash := c.shardFor(key)
	s.mu.Lock()

	e := s.findEntry(key, hash)
	if e == nil || now >= e.expires && now >= e.staleUntil {
		s.mu.Unlock()
		return dst, false, false
	}

	e.visited = true
	e.hits++

	left := e.expires - now
	if left > 0 {
		s.hits++
	} else {
		s.stale++
	}

	prefetch = c.prefetch > 0 && int(e.hits) >= c.prefetch && now >= e.prefetchAt && left > 0 && !e.prefetched &&
		!e.failure
	if prefetch {
		e.prefetched = true
	}
	s.mu.Unlock()

	return e.appendReply(dst, left), true, prefetch
}

// lookupStale appends the answer for key even if it has expired, for use when no upstream answers. lookupAnswer then
// also returns it until staleUntil.
func (c *cache) lookupStale(dst, key []byte, now, staleUntil time.Duration) ([]byte, bool) {
	s, hash := c.shardFor(key)
	s.mu.Lock()

	e := s.findEntry(key, hash)
	if e == nil || e.failure || now >= e.expires+c.maxStale {
		s.mu.Unlock()
		return dst, false
	}

	e.staleUntil = min(max(e.staleUntil, staleUntil), e.expires+c.maxStale)
	left := e.expires - now
	if left <= 0 {
		s.stale++
	}
	s.mu.Unlock()

	return e.appendReply(dst, left), true
}

// entryState is what OrderListed needs to know of a cached answer.
type entryState struct {
	fallback       *fallback
	expires        time.Duration
	confirmedUntil time.Duration // 0: no flight has failed to refresh it
}

// lookupState returns the state of the answer for key, or the zero value if there is none.
func (c *cache) lookupState(key []byte) entryState {
	s, hash := c.shardFor(key)
	s.mu.Lock()
	defer s.mu.Unlock()

	if e := s.findEntry(key, hash); e != nil && !e.failure {
		return entryState{e.fallback, e.expires, e.confirmedUntil}
	}
	return entryState{}
}

// confirmStale records until when the failure to refresh the answer for key counts.
func (c *cache) confirmStale(key []byte, until time.Duration) {
	s, hash := c.shardFor(key)
	s.mu.Lock()
	defer s.mu.Unlock()

	if e := s.findEntry(key, hash); e != nil {
		e.confirmedUntil, e.visited = until, true
	}
}

// appendReply appends the reply with its TTLs set to the time left, or to that of a stale answer if it has expired.
func (e *cacheEntry) appendReply(dst []byte, left time.Duration) []byte {
	switch {
	case left > 0:
	case e.fallback != nil:
		left = fallbackTTL
	default:
		left = staleTTL
	}

	at := len(dst)
	dst = append(dst, e.body[:e.end]...)
	for ttls := e.body[e.end:]; len(ttls) > 0; ttls = ttls[2:] {
		binary.BigEndian.PutUint32(dst[at+int(binary.BigEndian.Uint16(ttls)):], uint32(left/time.Second))
	}
	return dst
}

// storeAnswer caches a reply for ttl. It removes the previous entry for key even if ttl is 0.
func (c *cache) storeAnswer(key, msg []byte, ttls []uint16, ttl, now time.Duration) {
	e := &cacheEntry{expires: now + ttl, prefetchAt: now + ttl - ttl/10}
	c.replaceEntry(key, e, msg, ttls, ttl > 0)
}

// storeFallback is storeAnswer for an answer that stands in for another.
func (c *cache) storeFallback(key, msg []byte, ttls []uint16, ttl time.Duration, mark *fallback) {
	expires := mark.receivedAt + ttl
	c.replaceEntry(key, &cacheEntry{expires: expires, prefetchAt: expires - ttl/10, fallback: mark}, msg, ttls, ttl > 0)
}

// storeFailure briefly caches a resolution failure.
func (c *cache) storeFailure(key, msg []byte, now time.Duration) {
	c.replaceEntry(key, &cacheEntry{expires: now + failureTTL, failure: true}, msg, nil, true)
}

// replaceEntry removes the entry for key and, if keep is set, stores e with copies of msg and ttls.
func (c *cache) replaceEntry(key []byte, e *cacheEntry, msg []byte, ttls []uint16, keep bool) {
	s, hash := c.shardFor(key)
	e.hash, e.flags = hash, key[len(key)-1]

	e.end = len(msg)
	e.body = append(make([]byte, 0, len(msg)+2*len(ttls)), msg...)
	for _, off := range ttls {
		e.body = binary.BigEndian.AppendUint16(e.body, off)
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if old := s.entries[hash]; old != nil {
		e.visited = old.visited
		s.unlinkEntry(old)
	}

	if !keep || e.sizeInBytes() > s.size {
		return
	}

	for s.used+e.sizeInBytes() > s.size {
		s.evictOne()
	}

	s.pushNewest(e)
}

func (e *cacheEntry) sizeInBytes() int {
	if e.fallback != nil {
		return entryOverhead + fallbackOverhead + len(e.body)
	}
	return entryOverhead + len(e.body)
}

func (s *shard) pushNewest(e *cacheEntry) {
	e.older = s.newest
	if e.older == nil {
		s.oldest = e
	} else {
		e.older.newer = e
	}
	s.newest = e
	s.entries[e.hash] = e
	s.used += e.sizeInBytes()
}

func (s *shard) unlinkEntry(e *cacheEntry) {
	if s.hand == e {
		s.hand = e.newer
	}

	if e.older == nil {
		s.oldest = e.newer
	} else {
		e.older.newer = e.newer
	}

	if e.newer == nil {
		s.newest = e.older
	} else {
		e.newer.older = e.older
	}

	delete(s.entries, e.hash)
	s.used -= e.sizeInBytes()
}

func (s *shard) evictOne() {
	for {
		e := s.hand
		if e == nil {
			e = s.oldest
		}

		s.hand = e.newer
		if !e.visited {
			s.unlinkEntry(e)
			return
		}

		e.visited = false
	}
}

// removeAll empties the cache.
func (c *cache) removeAll() {
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock()
		s.entries, s.used = map[uint64]*cacheEntry{}, 0
		s.oldest, s.newest, s.hand = nil, nil, nil
		s.mu.Unlock()
	}
}

// addStats fills in the cache's part of st.
func (c *cache) addStats(st *Stats) {
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock()
		st.Answers += len(s.entries)
		st.Bytes += s.used
		st.Hits += s.hits
		st.Stale += s.stale
		s.mu.Unlock()
	}
}
