// Package claimstore allocates from a service.Pool within a transaction of the store. Each claim has a key of its own,
// and nothing outlives the transaction, so there is nothing to load or to roll back. The packages cluster and glue
// share claimstore, so it imports only the parts.
package claimstore

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

// guesses is how many proposals may fail before all claims are read. Reading all claims conflicts with every other
// allocation, so it is for a range that is nearly full: at 90 %, one allocation in 850 needs it.
const guesses = 64

// Claims are the stored claims of a pool: the JSON of each service.Claim, at Prefix and the claim's Key.
type Claims struct{ Prefix string }

// Proposer takes one value from a pool.
type Proposer func(pool *service.Pool, owner string) (service.Claim, error)

// ProposeAddr is the Proposer of addresses.
func ProposeAddr(pool *service.Pool, owner string) (service.Claim, error) {
	addr, err := pool.Take(owner)
	return service.Claim{Owner: owner, Addr: addr}, err
}

// ProposePrefix is the Proposer of prefixes.
func ProposePrefix(pool *service.Pool, owner string) (service.Claim, error) {
	prefix, err := pool.TakePrefix(owner)
	return service.Claim{Owner: owner, Prefix: prefix}, err
}

// Take stores a new claim of owner, or returns one that the pool knows owner to hold. The pool need not know the claims
// of others.
func (c Claims) Take(tx *raftstore.Tx, pool *service.Pool, owner string, propose Proposer) (service.Claim, error) {
	var claim service.Claim
	err := c.allocate(tx, pool, func() (_ []service.Claim, withdraw func(), err error) {
		claim, err = propose(pool, owner)
		if err != nil || pool.Stats().Proposed == 0 {
			return nil, nil, err
		}
		return []service.Claim{claim}, func() { pool.FreeClaim(claim) }, nil
	})

	return claim, err
}

// AdmitService completes s as service.Allocator does, stores the claims that s needs, and deletes those that only old
// needs. The claims end with the row's lease or TTL. key, old and s are the arguments of a table's Admit.
func (c Claims) AdmitService(tx *raftstore.Tx, cfg service.PoolConfig, key string, old, s *clusterparts.Service) error {
	switch {
	case s == nil && old == nil:
		return nil
	case s == nil:
		return c.release(tx, service.ServiceClaims(*old))
	}

	if err := validation.NameFromKey("Service", key, &s.Namespace, &s.Name); err != nil {
		return err
	}

	pool, err := service.NewPool(cfg)
	if err != nil {
		return err
	}

	allocator := service.Allocator{ClusterIPs: pool}
	complete := func() (*service.Allocation, error) { return allocator.Create(*s) }
	if old != nil {
		for _, claim := range service.ServiceClaims(*old) {
			_ = pool.SetClaim(claim) // one of an earlier range stays as it is
		}
		complete = func() (*service.Allocation, error) { return allocator.Update(*old, *s) }
	}

	var allocation *service.Allocation
	err = c.allocate(tx, pool, func() (_ []service.Claim, withdraw func(), err error) {
		allocation, err = complete()
		if err != nil {
			return nil, nil, err
		}
		return allocation.Taken, allocation.Rollback, nil
	})
	if err != nil {
		return err
	}

	*s = allocation.Service
	held := service.ServiceClaims(*s)
	tx.AfterPut(func(row raftstore.KV) error { return c.followRow(tx, held, row) })

	return c.release(tx, allocation.Released)
}

// allocate stores the claims that propose takes from the pool. A proposal that meets a stored claim is withdrawn, and
// the pool learns of that claim. So the loop ends at the latest when the pool is exhausted.
func (c Claims) allocate(
	tx *raftstore.Tx, pool *service.Pool, propose func() (claims []service.Claim, withdraw func(), err error),
) error {
	for try := 0; ; try++ {
		if try == guesses {
			c.loadAll(tx, pool)
		}

		proposed, withdraw, err := propose()
		if err != nil {
			return err
		}

		stored, err := c.findStored(tx, proposed)
		if err != nil {
			return err
		}

		if len(stored) == 0 {
			for _, claim := range proposed {
				data, _ := json.Marshal(claim) // it has only plain fields
				tx.Put(c.Prefix+claim.Key(), data)
			}
			return nil
		}

		withdraw()
		for _, claim := range stored {
			if err := pool.SetClaim(claim); err != nil {
				return err
			}
		}
	}
}

func (c Claims) loadAll(tx *raftstore.Tx, pool *service.Pool) {
	for kv := range tx.Range(raftstore.Range{Prefix: c.Prefix}) {
		var stored storedClaim
		if json.Unmarshal(kv.Value, &stored) == nil && !stored.isVoid(tx, kv) {
			_ = pool.SetClaim(stored.Claim) // it refuses those of other pools
		}
	}
}

// findStored returns those of the claims whose keys exist, each with the owner that the store has.
func (c Claims) findStored(tx *raftstore.Tx, claims []service.Claim) (found []service.Claim, err error) {
	for _, claim := range claims {
		kv, err := tx.Get(c.Prefix + claim.Key())
		if errors.Is(err, raftstore.ErrNotFound) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("reading the claim to %s: %w", claim.Key(), err)
		}

		var stored storedClaim
		_ = json.Unmarshal(kv.Value, &stored) // the key alone makes the value taken
		if stored.isVoid(tx, kv) {
			continue
		}

		claim.Owner = cmp.Or(stored.Owner, "a claim that cannot be read")
		found = append(found, claim)
	}

	return found, nil
}

// release deletes claims. A service that was stored without Admit may name a value that another owner holds, and that
// owner's claim stays.
func (c Claims) release(tx *raftstore.Tx, claims []service.Claim) error {
	stored, err := c.findStored(tx, claims)
	if err != nil {
		return err
	}

	for _, claim := range stored {
		if slices.Contains(claims, claim) {
			tx.Delete(c.Prefix + claim.Key())
		}
	}

	return nil
}
