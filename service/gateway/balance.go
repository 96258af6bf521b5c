package gateway

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"sync"
	"time"
)

// Balance is how a backend's endpoint is chosen for a request or connection. All algorithms respect the endpoints'
// weights.
type Balance struct {
	Algorithm Algorithm // default: ConsistentHash if HashBy is set, else LeastRequests

	// HashBy is the key by which ConsistentHash keeps requests together. A request that lacks the key is balanced by
	// LeastRequests.
	HashBy RequestKey

	// HashLoad bounds an endpoint's requests in flight under ConsistentHash. The bound is this multiple of the
	// endpoint's fair share, and at least 8 requests. Further requests go to the next endpoint for their key. At least
	// 1; default 1.25.
	HashLoad float64

	// HashSubset spreads the requests of a key at random over this many of the key's first endpoints, 0 to 100. Default
	// 1.
	HashSubset int

	// ZoneFirst uses only endpoints in Config.Zone, as long as one of them is healthy, below MaxInFlight and not yet
	// tried.
	ZoneFirst bool

	// SlowStart is the time over which a new or recovered endpoint's share of requests grows from a tenth to the whole.
	// Default: none.
	SlowStart time.Duration

	// MaxInFlight limits the requests and connections of each endpoint. If all endpoints are full, the answer is 503.
	// Default: no limit.
	MaxInFlight int
}

// Algorithm is a way to choose among endpoints.
type Algorithm string

// The algorithms.
const (
	LeastRequests Algorithm = "LeastRequests" // of two random endpoints, the one with fewer requests in flight
	RoundRobin    Algorithm = "RoundRobin"    // in turn
	// ConsistentHash chooses by the request's key, in the same way on all gateways. A change of endpoints moves as few
	// keys as possible.
	ConsistentHash Algorithm = "ConsistentHash"
)

func (c *compiler) compileBalance(spec *Balance) Balance {
	if spec == nil {
		spec = &Balance{}
	}
	defer c.prefixFaults(len(c.Faults), "Balance", noIndex)

	b := *spec
	b.HashBy, b.HashLoad = c.compileRequestKey("HashBy", b.HashBy), cmp.Or(b.HashLoad, 1.25)

	hasKey := b.HashBy != RequestKey{}
	if hasKey {
		b.Algorithm = cmp.Or(b.Algorithm, ConsistentHash)
	}

	b.Algorithm = cmp.Or(b.Algorithm, LeastRequests)
	switch {
	case b.Algorithm != LeastRequests && b.Algorithm != RoundRobin && b.Algorithm != ConsistentHash:
		c.Add("Algorithm", "must be LeastRequests, RoundRobin or ConsistentHash")
	case hasKey != (b.Algorithm == ConsistentHash):
		c.Add("HashBy", "must be set for ConsistentHash, and only for it")
	}

	if !(b.HashLoad >= 1) {
		c.Add("HashLoad", "must be at least 1")
	}
	if b.HashSubset < 0 || b.HashSubset > 100 || b.HashSubset > 0 && !hasKey {
		c.Add("HashSubset", "must be 0 to 100, and needs HashBy")
	}

	checkQuantity(c, "SlowStart", b.SlowStart)
	checkQuantity(c, "MaxInFlight", b.MaxInFlight)
	return b
}

// endpointSet is the endpoints of an upstream that may get new requests. It is immutable.
type endpointSet struct {
	tiers   []tier // a later one is used only when the earlier ones have nothing to offer
	byToken func() map[string]*endpoint
	silent  []*endpoint // those of the last tier that do not respond
	held    []*endpoint // in no tier; see endpointTarget.isHeld
}

var noEndpoints = &endpointSet{byToken: func() map[string]*endpoint { return nil }}

// tier is a group of endpoints that share the load.
type tier struct {
	members []member
	total   uint64 // of the weights
	stride  uint64 // coprime to total, so that RoundRobin interleaves the weights
}

type member struct {
	*endpoint
	share uint64 // the endpoint's weight when the set was made
	upTo  uint64 // the sum of the shares so far
	since time.Time
}

// publishUsable rebuilds the set after a change of endpoints or health. It needs u.mu. Ejected endpoints, and after
// them silent ones, are the last resort, since a request that has failed everywhere else loses nothing by trying them.
func (u *upstream) publishUsable() {
	const near, healthy, ejected, silent = 0, 1, 2, 3
	set := &endpointSet{}
	groups := [4][]member{healthy: make([]member, 0, len(u.sorted))}
	var forSessions []member // ejected or held, and still there for those whom they know
	for _, e := range u.sorted {
		e.isOutOfUse.Store(e.weight == 0 && !e.isHeld || e.isUnhealthy)

		group := healthy
		switch {
		case e.isOutOfUse.Load():
			continue
		case e.isHeld:
			set.held = append(set.held, e)
			if !e.isSilent && (!e.isEjected || e.keepsSessions()) {
				forSessions = append(forSessions, member{endpoint: e})
			}
			continue
		case e.isSilent:
			group = silent
			set.silent = append(set.silent, e)
		case e.isEjected:
			group = ejected
			if e.keepsSessions() {
				forSessions = append(forSessions, member{endpoint: e})
			}
		case u.balance.ZoneFirst && e.isSameZone:
			group = near
		}

		groups[group] = append(groups[group], member{endpoint: e, share: uint64(e.weight), since: e.usableSince})
	}

	for _, members := range groups {
		if len(members) > 0 {
			set.tiers = append(set.tiers, newTier(members))
		}
	}

	set.byToken = sync.OnceValue(func() map[string]*endpoint {
		tokens := map[string]*endpoint{}
		for _, m := range slices.Concat(groups[near], groups[healthy], forSessions) {
			tokens[stickyToken(u.gateway.cookieKey, m.addr)] = m.endpoint
		}
		return tokens
	})

	u.usable.Store(set)
}

// newTier takes members that are sorted by address.
func newTier(members []member) tier {
	t := tier{members: members}
	for i := range members {
		t.total += members[i].share
		members[i].upTo = t.total
	}

	for t.stride = t.total*618/1000 + 1; greatestCommonDivisor(t.stride, t.total) != 1; {
		t.stride++
	}

	return t
}

func greatestCommonDivisor(a, b uint64) uint64 {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}

// acquireEndpoint chooses an endpoint that is not in tried, and counts a request for it. key is the hash for
// ConsistentHash, or 0.
func (u *upstream) acquireEndpoint(key uint64, tried []*endpoint) (*endpoint, *refusal) {
	set := u.usable.Load()
	for _, e := range set.silent { // only requests cause probes, so that an idle gateway sends nothing
		e.monitor.Check()
	}

	for i := range set.tiers {
		t := &set.tiers[i]
		if e := u.chooseIn(t, key, tried); e != nil && !slices.Contains(tried, e) && e.tryAcquire() {
			return e, nil
		}

		for e := t.leastLoaded(tried); e != nil; e = t.leastLoaded(tried) {
			// Another request may be first to take the room.
			if e.tryAcquire() {
				return e, nil
			}
		}
	}

	switch {
	case u.invalid != "":
		return nil, &refusal{errNoBackend.status, "invalid backend: " + u.invalid}
	case len(set.tiers) == 0:
		return nil, cmp.Or(u.whyEmpty.Load(), errNoEndpoint)
	case len(tried) == 0:
		u.fullAt.setToNow(u.gateway)
	}

	return nil, errEndpointsFull
}

func (u *upstream) chooseIn(t *tier, key uint64, tried []*endpoint) *endpoint {
	switch {
	case len(t.members) == 1:
		return t.members[0].endpoint
	case key != 0:
		if size := min(u.balance.HashSubset, len(t.members)); size > 1 {
			for range rand.IntN(size) {
				tried = append(slices.Clip(tried), u.chooseByHash(t, key, tried))
			}
		}
		return u.chooseByHash(t, key, tried)
	case u.balance.Algorithm == RoundRobin:
		return u.drawMember(t, func() uint64 { return u.turn.Add(1) % t.total * t.stride }).endpoint
	}

	a, b := u.drawMember(t, rand.Uint64), u.drawMember(t, rand.Uint64)
	for range 3 { // two draws of the same endpoint are no choice
		if a == b {
			b = u.drawMember(t, rand.Uint64)
		}
	}

	if b.isLessLoadedThan(a) {
		return b.endpoint
	}

	return a.endpoint
}

// isLessLoadedThan counts the slow start, or a new endpoint would win until it had as many requests as the others.
func (m *member) isLessLoadedThan(other *member) bool {
	u := m.upstream
	return float64(m.inFlight.Load())*float64(other.share)*u.warmthOf(other) < float64(other.inFlight.Load())*
		float64(m.share)*u.warmthOf(m)
}

// drawMember maps numbers to members by their weights, until one passes its slow start.
func (u *upstream) drawMember(t *tier, next func() uint64) (m *member) {
	for range 20 {
		position := next() % t.total
		m = &t.members[sort.Search(len(t.members), func(i int) bool { return t.members[i].upTo > position })]
		if warmth := u.warmthOf(m); warmth == 1 || rand.Float64() < warmth {
			break
		}
	}
	return m
}

// warmthOf is the part of its weight that a member has reached, 0.1 to 1.
func (u *upstream) warmthOf(m *member) float64 {
	if u.balance.SlowStart == 0 || m.since.IsZero() {
		return 1
	}
	return min(1, max(0.1, float64(time.Since(m.since))/float64(u.balance.SlowStart)))
}

// minHashLoad keeps a client's few parallel requests together on a backend that is otherwise idle.
const minHashLoad = 8

// chooseByHash is weighted rendezvous hashing with bounded loads. It needs no table that changes with the endpoints.
func (u *upstream) chooseByHash(t *tier, key uint64, tried []*endpoint) (best *endpoint) {
	boundPerShare, bestScore := u.balance.HashLoad*float64(u.inFlight.Load()+1)/float64(t.total), 0.0
	for i := range t.members {
		m := &t.members[i]
		if float64(m.inFlight.Load()) >= max(minHashLoad, boundPerShare*float64(m.share)) ||
			slices.Contains(tried, m.endpoint) {
			continue
		}
		draw := (float64(mixBits(key^m.hash)>>11) + 0.5) / (1 << 53)
		if score := float64(m.share) * u.warmthOf(m) / -math.Log(draw); score > bestScore {
			best, bestScore = m.endpoint, score
		}
	}

	return best
}

// leastLoaded returns the best member that has room and is not in tried, or nil.
func (t *tier) leastLoaded(tried []*endpoint) *endpoint {
	var best *member
	first := rand.IntN(len(t.members))
	for i := range t.members {
		m := &t.members[(first+i)%len(t.members)]
		limit := int64(m.upstream.balance.MaxInFlight)
		if limit > 0 && m.inFlight.Load() >= limit || slices.Contains(tried, m.endpoint) {
			continue
		}
		if best == nil || m.isLessLoadedThan(best) {
			best = m
		}
	}

	if best == nil {
		return nil
	}

	return best.endpoint
}

// hashText is FNV-1a with a final mix. It is never 0, and the same in every process.
func hashText(s string) uint64 {
	hash := uint64(14695981039346656037)
	for i := range len(s) {
		hash = (hash ^ uint64(s[i])) * 1099511628211
	}
	return mixBits(hash) | 1
}

// mixBits is the finalizer of SplitMix64.
func mixBits(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
