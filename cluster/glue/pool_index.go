package glue

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/claimstore"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

// The terms of a pool's index.
const (
	ownerTerm       = "owner:"       // is followed by the name of a claim's owner
	otherLengthTerm = "other length" // is for a prefix whose length is not the pool's PrefixBits
)

// proposingOwner holds a value in Pool.taken while that is proposed. It is no key, and so owns nothing else there.
const proposingOwner = "proposal"

// listTerms is the Terms of the pool's index.
func (p *Pool) listTerms(key string, value []byte) (terms []string) {
	if claim, ok := p.decodeClaim(key, value); ok {
		terms = append(terms, ownerTerm+claim.Owner)
	}

	// The key alone makes the value taken.
	if claimed := p.parseKey(key).Prefix; claimed.IsValid() && claimed.Bits() != p.cfg.PrefixBits {
		terms = append(terms, otherLengthTerm)
	}
	return terms
}

// decodeClaim accepts only a claim that is stored under its own key.
func (p *Pool) decodeClaim(key string, value []byte) (claim service.Claim, ok bool) {
	err := json.Unmarshal(value, &claim)
	return claim, err == nil && key == p.claims.Prefix+claim.Key()
}

// parseKey returns the address or the prefix that a key names, if any, without an owner.
func (p *Pool) parseKey(key string) (claim service.Claim) {
	name := strings.TrimPrefix(key, p.claims.Prefix)
	if strings.Contains(name, "/") {
		claim.Prefix, _ = netip.ParsePrefix(name)
	} else {
		claim.Addr, _ = netip.ParseAddr(name)
	}
	return claim
}

// findClaims returns the claims of owner. The transaction then conflicts with each change of the pool, and so with one
// that gives the same owner another value.
func (p *Pool) findClaims(tx *raftstore.Tx, owner string) (held []service.Claim) {
	for kv := range tx.Lookup(&p.index, ownerTerm+owner) {
		claim, _ := p.decodeClaim(kv.Key, kv.Value) // it has an owner's term
		held = append(held, claim)
	}
	return held
}

func (p *Pool) checkPrefixBits(tx *raftstore.Tx) error {
	for kv := range tx.Lookup(&p.index, otherLengthTerm) {
		return &clusterparts.FieldError{
			Object: "service.PoolConfig",
			Path:   "PrefixBits",
			Reason: fmt.Sprintf("is %d, but %v is claimed", p.cfg.PrefixBits, p.parseKey(kv.Key).Prefix),
		}
	}
	return nil
}

// noteTaken is the OnChange of the pool's index. A claim that can be void does not count, so that its value is tried.
func (p *Pool) noteTaken(change raftstore.Change) {
	claim := p.parseKey(change.KV.Key)
	claim.Owner = claim.Key()
	if p.claims.Prefix+claim.Key() != change.KV.Key {
		return
	}

	if change.Op == clusterparts.Put && !claimstore.MayBeVoid(change.KV.Value) {
		_ = p.taken.SetClaim(claim) // it refuses what the pool would never propose
	} else {
		p.taken.FreeClaim(claim)
	}
}

// avoidingTaken returns a Proposer that prefers a value which the index has seen free. Blind guesses would need more
// reads the fuller the pool is. It is only a hint: the transaction reads the key of each proposal.
func (p *Pool) avoidingTaken(propose claimstore.Proposer) claimstore.Proposer {
	return func(pool *service.Pool, owner string) (service.Claim, error) {
		guess, err := propose(pool, owner)
		if isHeld := pool.Stats().Proposed == 0; err != nil || isHeld {
			return guess, err
		}

		hint, err := propose(p.taken, proposingOwner)
		p.taken.FreeClaim(hint)
		hint.Owner = owner

		// The transaction may have freed a value, or taken the one of the hint.
		if isUsable := err == nil && hint != guess && pool.TakeClaim(hint) == nil; !isUsable {
			return guess, nil
		}

		pool.FreeClaim(guess)
		return hint, nil
	}
}
