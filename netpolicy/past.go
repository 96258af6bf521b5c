package netpolicy

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// fact is something that was true of an address. Without any of the bits below, it is the ID of a group or named port
// of the pod or node that has left the address.
type fact uint64

const (
	factOfName  fact = 1 << 63 // the address was resolved for a name or wildcard, whose hash is in the low bits
	factGuessed fact = 1 << 62 // a flow that is older than the facts needs this one; see flowJudge.guessPast

	// factUnjudged says that flows are older than the facts, and have not been judged since. At unjudgedAddr it holds
	// for the whole table. At a pod's address, plus a direction, it says that the pod had policies there.
	factUnjudged fact = 1 << 32
)

// unjudgedAddr holds factUnjudged for the whole table.
var unjudgedAddr = netip.IPv4Unspecified()

func (f fact) isUnjudged() bool { return f&^1 == factUnjudged }

// isOfOwner reports whether f is about the pod or node that has left the address.
func (f fact) isOfOwner() bool { return f&factOfName == 0 && !f.isUnjudged() }

// nameFact uses a strong hash, because any pod can choose names.
func nameFact(pattern string) fact {
	sum := sha256.Sum256([]byte(pattern))
	return factOfName | fact(binary.BigEndian.Uint64(sum[:])>>2)
}

// Any pod can resolve names, so those that no rule matches are limited.
const (
	maxFactsPerAddr = 64
	maxFacts        = 1 << 17
	minFactsToPrune = 4096
)

// addressPast remembers what addresses were: the pods that have gone, and the names that were resolved. A flow that
// was allowed for them is judged as if they were still there. The table holds a copy, from which the next process
// continues. The zero value is empty, and it is safe for concurrent use.
type addressPast struct {
	mu       sync.Mutex
	facts    map[netip.Addr][]fact // oldest first; a list is never modified
	inKernel map[netip.Addr][]fact // the previous values where facts has changed
	renewed  map[netip.Addr]bool   // since beginPrune; nil at other times
	total    int
	kept     int // by the last prune
}

func (h *addressPast) factsOf(a netip.Addr) []fact {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.facts[a]
}

// load takes the facts that the table has.
func (h *addressPast) load(facts map[netip.Addr][]fact) {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.facts, h.inKernel, h.total = facts, nil, 0
	for _, list := range facts {
		h.total += len(list)
	}
}

// update removes the facts of an address for which isObsolete, if any, is true, and then adds some.
func (h *addressPast) update(a netip.Addr, isObsolete func(fact) bool, added ...fact) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.updateLocked(a, isObsolete, added)
}

func (h *addressPast) updateLocked(a netip.Addr, isObsolete func(fact) bool, added []fact) {
	old := h.facts[a]
	now := slices.Clone(old)
	if isObsolete != nil {
		now = slices.DeleteFunc(now, isObsolete)
	}
	for _, f := range added {
		if !slices.Contains(now, f) {
			now = append(now, f)
		}
	}

	if h.renewed != nil && len(added) > 0 {
		h.renewed[a] = true
	}
	if slices.Equal(old, now) {
		return
	}

	if h.inKernel == nil {
		h.inKernel = map[netip.Addr][]fact{}
	}
	if _, isChanged := h.inKernel[a]; !isChanged {
		h.inKernel[a] = old
	}

	h.total += len(now) - len(old)
	h.facts[a] = now
	if len(now) == 0 {
		delete(h.facts, a)
	}
}

// addPastName records a name, and each wildcard that matches it, since a later rule may have any of them. flags is 0 or
// factGuessed. Facts that a rule of s needs are exempt from the limits.
func addPastName(h *addressPast, x domainAddr, flags fact, s *snapshot) {
	added := []fact{nameFact(x.domain) | flags}
	for i := 1; i < len(x.domain); i++ {
		if x.domain[i] == '.' {
			added = append(added, nameFact("*"+x.domain[i:])|flags)
		}
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	old := h.facts[x.addr]
	isAddrFull := len(old)+len(added) > maxFactsPerAddr
	if !isAddrFull && h.total < maxFacts {
		h.updateLocked(x.addr, nil, added)
		return
	}

	needed := s.groupsByNameFact()
	isSpare := func(f fact) bool { return f&factOfName != 0 && needed[f&^factGuessed] == 0 }
	if h.total >= maxFacts || len(added) > maxFactsPerAddr/2 {
		added = slices.DeleteFunc(added, isSpare)
	}

	isEvicted := func(f fact) bool {
		return isAddrFull && isSpare(f) && slices.Index(old, f) < len(old)-maxFactsPerAddr/2
	}
	h.updateLocked(x.addr, isEvicted, added)
}

// groupsByNameFact returns the groups of domain names.
func (s *snapshot) groupsByNameFact() map[fact]contentID {
	groups := map[fact]contentID{}
	for n, g := range s.hostGroups.All() {
		if g.domain != "" {
			groups[nameFact(g.domain)] = n
		}
	}
	return groups
}

// removeEverywhere removes the facts for which isObsolete is true.
func (h *addressPast) removeEverywhere(isObsolete func(netip.Addr, fact) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for a := range h.facts {
		h.updateLocked(a, func(f fact) bool { return isObsolete(a, f) }, nil)
	}
}

// needsPrune reports whether the facts have doubled, or have reached their limit, since the last prune.
func (h *addressPast) needsPrune() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.total >= max(minFactsToPrune, 2*h.kept) || h.total >= maxFacts && h.kept < maxFacts/4*3
}

// beginPrune precedes the listing of flows: a fact that comes later may be for a flow that the listing has missed.
func (h *addressPast) beginPrune() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.renewed = map[netip.Addr]bool{}
}

// prune forgets the addresses that are not in use.
func (h *addressPast) prune(isInUse func(netip.Addr) bool) {
	h.removeEverywhere(func(a netip.Addr, f fact) bool { return !f.isUnjudged() && !h.renewed[a] && !isInUse(a) })

	h.mu.Lock()
	defer h.mu.Unlock()
	h.renewed, h.kept = nil, h.total
}

func (h *addressPast) hasUnwritten() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.inKernel) > 0
}

// drainChanges returns the changes of the table since the last call.
func (h *addressPast) drainChanges() (changes []nft.ElementDelta) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if len(h.inKernel) == 0 {
		return nil
	}

	for _, f := range nft.IPFamilies {
		changes = append(changes,
			nft.ElementDelta{Set: new(rules.PastSet(f))}, nft.ElementDelta{Set: new(rules.FormerSet(f))})
	}

	for a, old := range h.inKernel {
		now, i := h.facts[a], 2*nft.FamilyOf(a).Index
		past, former := &changes[i], &changes[i+1]
		past.Del = appendFactElements(past.Del, a, old, now)
		past.Add = appendFactElements(past.Add, a, now, old)
		former.Del = appendFormerElement(former.Del, a, old, now)
		former.Add = appendFormerElement(former.Add, a, now, old)
	}
	h.inKernel = nil

	return slices.DeleteFunc(changes, func(d nft.ElementDelta) bool { return len(d.Del)+len(d.Add) == 0 })
}

// fillSets adds the elements as of the last drainChanges to a compiled plan, so that later facts are no drift.
func (h *addressPast) fillSets(plan *nft.Plan) {
	h.mu.Lock()
	defer h.mu.Unlock()

	written := maps.Clone(h.facts)
	maps.Copy(written, h.inKernel)
	for a, facts := range written {
		suffix := nft.FamilyOf(a).Suffix
		past, former := plan.Set(rules.SetPast+suffix), plan.Set(rules.SetFormer+suffix)
		past.Elements = appendFactElements(past.Elements, a, facts, nil)
		former.Elements = appendFormerElement(former.Elements, a, facts, nil)
	}
}

// appendFormerElement appends a if facts have a pod or name, and except has none.
func appendFormerElement(elements []nft.Element, a netip.Addr, facts, except []fact) []nft.Element {
	isOfPodOrName := func(f fact) bool { return !f.isUnjudged() }
	if !slices.ContainsFunc(facts, isOfPodOrName) || slices.ContainsFunc(except, isOfPodOrName) {
		return elements
	}
	return append(elements, nft.Element{Key: string(nft.Bytes(nil).Addr(a))})
}

func appendFactElements(elements []nft.Element, a netip.Addr, facts, except []fact) []nft.Element {
	for _, f := range facts {
		if !slices.Contains(except, f) {
			key := binary.BigEndian.AppendUint64(nft.Bytes(nil).Addr(a), uint64(f))
			elements = append(elements, nft.Element{Key: string(key)})
		}
	}
	return elements
}
