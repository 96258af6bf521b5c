package forward

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"pgregory.net/rapid"
)

// cacheFixture returns a cache key and a matching message with one TTL and size bytes of padding.
func cacheFixture(n, size int) (key, msg []byte, ttls []uint16) {
	q := question(fmt.Sprintf("%d.example.org.", n/2), 1)
	q.DO = n%2 == 1 // consecutive keys differ only in this flag
	key = q.appendKey(nil)
	msg = appendHeader(nil, key, 0x81, 0x80)
	ttls = []uint16{uint16(len(msg))}
	return key, append(msg, make([]byte, 4+size)...), ttls
}

// The cache returns only the last answer stored for the same question, returns an expired one only as stale, and stays
// within its size.
func TestCacheAgainstModel(t *testing.T) {
	type kept struct {
		msg     []byte
		expires time.Duration
		excused time.Duration
	}

	rapid.Check(t, func(t *rapid.T) {
		const maxStale = time.Minute
		size := rapid.IntRange(0, 20_000).Draw(t, "size")
		c := newAnswerCache(size, maxStale, 3)
		model := map[int]*kept{}
		now := time.Duration(0)

		check := func(n int, reply []byte, left time.Duration) {
			m := model[n]
			_, _, ttls := cacheFixture(n, 0)
			at := int(ttls[0])
			if m == nil || !bytes.Equal(reply[:at], m.msg[:at]) || !bytes.Equal(reply[at+4:], m.msg[at+4:]) {
				t.Fatalf("%d: %x is not what was kept: %+v", n, reply, m)
			}
			if ttl := time.Duration(binary.BigEndian.Uint32(reply[ttls[0]:])) * time.Second; ttl > left {
				t.Fatalf("%d: TTL %v with %v left", n, ttl, left)
			}
		}

		t.Repeat(map[string]func(*rapid.T){
			"store": func(t *rapid.T) {
				n := rapid.IntRange(0, 40).Draw(t, "n")
				ttl := time.Duration(rapid.IntRange(0, 100).Draw(t, "life")) * time.Second
				key, msg, ttls := cacheFixture(n, rapid.IntRange(4, 1000).Draw(t, "size"))
				binary.BigEndian.PutUint32(msg[len(msg)-4:], rapid.Uint32().Draw(t, "content"))
				c.storeAnswer(key, msg, ttls, ttl, now)
				delete(model, n)
				if ttl > 0 {
					model[n] = &kept{msg: msg, expires: now + ttl}
				}
			},
			"lookup": func(t *rapid.T) {
				n := rapid.IntRange(0, 40).Draw(t, "n")
				key, _, _ := cacheFixture(n, 0)

				reply, ok, _ := c.lookupAnswer(nil, key, now)
				if !ok {
					return
				}

				left := staleTTL
				if m := model[n]; m != nil && now < m.expires {
					left = m.expires - now
				} else if m != nil && now >= m.excused {
					t.Fatalf("%d: given %v after its end", n, now-m.expires)
				}

				check(n, reply, left)
			},
			"stale": func(t *rapid.T) {
				n := rapid.IntRange(0, 40).Draw(t, "n")
				key, _, _ := cacheFixture(n, 0)

				reply, ok := c.lookupStale(nil, key, now, now+staleTTL)
				if !ok {
					return
				}

				m := model[n]
				if m == nil || now >= m.expires+maxStale {
					t.Fatalf("%d: %+v is too old", n, m)
				}

				m.excused = now + staleTTL
				check(n, reply, max(m.expires-now, staleTTL))
			},
			"time": func(t *rapid.T) { now += time.Duration(rapid.IntRange(0, 30_000).Draw(t, "ms")) * time.Millisecond },
			"": func(t *rapid.T) {
				var s Stats
				c.addStats(&s)

				used := 0
				for e := c.shards[0].oldest; e != nil; e = e.newer {
					used += e.sizeInBytes()
					s.Answers--
				}

				if s.Answers != 0 || used != s.Bytes || used > size {
					t.Fatalf("%d bytes in the queue, %d counted, %d allowed; %d entries too many",
						used, s.Bytes, size, s.Answers)
				}
			},
		})
	})
}

// Two questions with the same hash share a slot, but never an answer.
func TestSameHash(t *testing.T) {
	c := newAnswerCache(1<<20, 0, 0)
	for _, other := range []int{1, 2} { // different flags, different name
		key, msg, ttls := cacheFixture(0, 16)
		c.storeAnswer(key, msg, ttls, time.Minute, 0)
		s, hash := c.shardFor(key)
		key, _, _ = cacheFixture(other, 16)
		same, otherHash := c.shardFor(key)
		same.entries[otherHash] = s.entries[hash]
		if reply, ok, _ := c.lookupAnswer(nil, key, 0); ok {
			t.Errorf("%x is given for %x", reply, key)
		}
	}
}

// The cache's size limit approximates its real heap usage.
func TestCacheMemory(t *testing.T) {
	const size = 8 << 20
	heap := leak.HeapBytes

	before := heap()
	c := newAnswerCache(size, 0, 0)
	for n := range 50_000 {
		key, msg, ttls := cacheFixture(n, 16)
		c.storeAnswer(key, msg, ttls, time.Minute, 0)
	}

	var s Stats
	c.addStats(&s)
	grown := heap() - before
	t.Logf("%d answers, %d bytes counted, heap grew by %d", s.Answers, s.Bytes, grown)
	if grown > size*11/10 || s.Answers < 25_000 {
		t.Errorf("%d answers take %d bytes, want at least 25,000 in %d", s.Answers, grown, size)
	}

	runtime.KeepAlive(c)
}

// With Zipf-distributed names and one-time names, the cache has more hits than a FIFO cache.
func TestEviction(t *testing.T) {
	var r *rand.Rand
	for seed := range scale.Seeds(t, 1) {
		r = rand.New(rand.NewPCG(seed, 2))
	}

	names := rand.NewZipf(r, 1.1, 1, 20_000)
	c := newAnswerCache(500*256, 0, 0)
	var fifo []int

	in := map[int]bool{}
	hits, fifoHits := 0, 0
	for i := range scale.N(200_000) {
		n := int(names.Uint64())
		if i%3 == 0 {
			n = 1_000_000 + i
		}

		key, msg, ttls := cacheFixture(n, 16)
		if _, ok, _ := c.lookupAnswer(nil, key, 0); ok {
			hits++
		} else {
			c.storeAnswer(key, msg, ttls, time.Minute, 0)
		}

		if in[n] {
			fifoHits++
			continue
		}

		fifo = append(fifo, n)
		if len(fifo) > len(c.shards[0].entries) {
			delete(in, fifo[0])
			fifo = fifo[1:]
		}

		in[n] = true
	}

	t.Logf("%d hits, %d in order of arrival", hits, fifoHits)
	if hits*100 < fifoHits*110 {
		t.Errorf("%d hits, want at least 10 %% more than %d", hits, fifoHits)
	}
}

func TestHitsAllocateNothing(t *testing.T) {
	f, qs := warmForwarder(t, 1)
	dst := make([]byte, 0, 512)
	if n := testing.AllocsPerRun(1000, func() { f.Lookup(dst, qs[0]) }); n != 0 {
		t.Errorf("Lookup allocates %v times", n)
	}
}
