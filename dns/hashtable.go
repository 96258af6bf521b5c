package dns

import (
	"hash/maphash"
	"sync/atomic"
)

// hashTable is a hash table with one writer and any number of lock-free readers. Its values are immutable.
type hashTable[V any] struct {
	seed    maphash.Seed
	buckets atomic.Pointer[[]hashBucket[V]]
	n       int
}

// hashBucket is the head of a chain of entries.
type hashBucket[V any] = atomic.Pointer[hashEntry[V]]

// hashEntry is an immutable link in a bucket's chain. The value is stored inline, after the fields that are read first,
// because nearly every memory access of a query is a cache miss.
type hashEntry[V any] struct {
	key   string
	next  *hashEntry[V]
	value V
}

func newHashTable[V any]() *hashTable[V] {
	t := &hashTable[V]{seed: maphash.MakeSeed()}
	t.buckets.Store(new(make([]hashBucket[V], 8)))
	return t
}

func (t *hashTable[V]) bucketFor(key []byte) *hashBucket[V] {
	buckets := *t.buckets.Load()
	return &buckets[maphash.Bytes(t.seed, key)&uint64(len(buckets)-1)]
}

// Get returns the value of key, or nil.
func (t *hashTable[V]) Get(key []byte) *V {
	for e := t.bucketFor(key).Load(); e != nil; e = e.next {
		if e.key == string(key) {
			return &e.value
		}
	}
	return nil
}

// Set stores a value. Concurrent readers find the old or the new value, never none.
func (t *hashTable[V]) Set(key string, value V) {
	if buckets := *t.buckets.Load(); t.n >= len(buckets) {
		t.growBuckets(buckets)
	}
	b := t.bucketFor([]byte(key))
	rest, had := b.Load().withoutKey(key)
	b.Store(&hashEntry[V]{key: key, value: value, next: rest})
	if !had {
		t.n++
	}
}

// Delete removes key if it exists.
func (t *hashTable[V]) Delete(key string) {
	b := t.bucketFor([]byte(key))
	if rest, had := b.Load().withoutKey(key); had {
		b.Store(rest)
		t.n--
	}
}

// withoutKey returns the chain from e without the entry for key, and whether there was one.
func (e *hashEntry[V]) withoutKey(key string) (*hashEntry[V], bool) {
	switch {
	case e == nil:
		return nil, false
	case e.key == key:
		return e.next, true
	}

	rest, had := e.next.withoutKey(key)
	if !had {
		return e, false
	}

	return &hashEntry[V]{key: e.key, value: e.value, next: rest}, true
}

// growBuckets doubles the table. Readers use the old buckets until the new ones are complete.
func (t *hashTable[V]) growBuckets(old []hashBucket[V]) {
	buckets := make([]hashBucket[V], 2*len(old))
	for i := range old {
		for e := old[i].Load(); e != nil; e = e.next {
			b := &buckets[maphash.String(t.seed, e.key)&uint64(len(buckets)-1)]
			b.Store(&hashEntry[V]{key: e.key, value: e.value, next: b.Load()})
		}
	}
	t.buckets.Store(&buckets)
}

// All calls f with each value. Only the writer may call it, and f may change the table.
func (t *hashTable[V]) All(f func(key string, value *V)) {
	buckets := *t.buckets.Load()
	for i := range buckets {
		for e := buckets[i].Load(); e != nil; e = e.next {
			f(e.key, &e.value)
		}
	}
}

// Len returns the number of keys. Only the writer may call it.
func (t *hashTable[V]) Len() int { return t.n }
