package glue

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/claimstore"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/service"
)

// Pool is a [service.Pool] that is kept in the store. Any node may allocate, and no value gets two owners. Each call is
// one transaction on the stored claims, so a Pool has nothing to load or to close, and each call needs a majority. All
// methods are safe for concurrent use.
//
// The claims are the rows of a table of [service.Claim] with the pool's prefix, each under its Key. Use such a table to
// list or watch the claims, or to claim a particular address with raftstore.IfAbsent.
//
// After raftstore.ErrUnknownOutcome, repeat the call, on any node: an owner never gets a second value. Do that also
// before you free the owner, since the first attempt could otherwise be applied after Free.
//
// Take, TakePrefix, Free and their Tx forms commit one at a time, and cost the same however full the pool is. They keep
// a [raftstore.Index] of the claims, so keep the Pool: its first call reads all claims. So does a call that comes after
// the store has compacted the changes since the one before, or that finds the pool exhausted. AdmitService reads only
// the claims that it tries, unless the pool is nearly full.
type Pool struct {
	store  table.Store
	claims claimstore.Claims
	cfg    service.PoolConfig
	turn   chan struct{} // held during a call that depends on all claims: two such calls would only conflict

	index raftstore.Index
	taken *service.Pool // the values that the index has seen claimed, each with its key as the owner
}

// NewPool returns the pool whose claims are the keys that begin with prefix, which must end in "/". Give each pool its
// own prefix and ranges, and use the same cfg on all nodes. cfg.Seed is ignored. The error joins a
// *clusterparts.FieldError or *service.OverlapError for each problem.
func NewPool(store table.Store, prefix string, cfg service.PoolConfig) (*Pool, error) {
	errs := validation.FieldErrors{Object: "glue.NewPool"}
	if store == nil || store == (*raftstore.Store)(nil) {
		errs.Add("store", "is nil")
	}
	if !strings.HasSuffix(prefix, "/") {
		errs.Addf("prefix", "is %q; must end in \"/\"", prefix)
	}

	cfg.Seed = 0 // with a seed, each transaction would try the same values
	taken, cfgErr := service.NewPool(cfg)
	if err := errors.Join(errs.Err(), cfgErr); err != nil {
		return nil, err
	}

	cfg.Prefixes = slices.Clone(cfg.Prefixes)
	cfg.Retired = slices.Clone(cfg.Retired)
	cfg.Others = nil // they are checked

	p := &Pool{store: store, claims: claimstore.Claims{Prefix: prefix}, cfg: cfg, turn: make(chan struct{}, 1)}
	p.index = raftstore.Index{Prefix: prefix, Terms: p.listTerms, OnChange: p.noteTaken}
	p.taken = taken
	return p, nil
}

// Take returns owner's address in the family of the pool's first range, and allocates one if owner has none. The
// options are those of Store.Update: raftstore.If fences the call, and raftstore.OnLease frees the address when the
// lease ends. The latest call decides how long the claim lives: an address that owner has moves to the new lease or
// TTL, or stays for good if the call has neither.
//
// Errors: service.ErrExhausted; service.ErrOutside if the pool gives no addresses; a *clusterparts.FieldError if owner
// is empty or not UTF-8, or holds a claim outside the pool's ranges; and the errors of Store.Update.
// raftstore.ErrConflict means that a condition has failed or ctx has ended.
func (p *Pool) Take(ctx context.Context, owner string, opts ...raftstore.WriteOption) (netip.Addr, error) {
	var claim service.Claim
	err := p.update(ctx, opts, func(tx *raftstore.Tx) (err error) {
		claim, err = p.takeClaim(tx, owner, claimstore.ProposeAddr, len(opts) > 0)
		return err
	})
	if err != nil {
		return netip.Addr{}, fmt.Errorf("glue: taking an address from %s: %w", p.claims.Prefix, err)
	}

	return claim.Addr, nil
}

// TakePrefix is Take for a pool with PrefixBits, such as the pool of the nodes' pod networks. While a prefix of another
// length is claimed, TakePrefix fails with a *clusterparts.FieldError, because the two could overlap.
func (p *Pool) TakePrefix(ctx context.Context, owner string, opts ...raftstore.WriteOption) (netip.Prefix, error) {
	var claim service.Claim
	err := p.update(ctx, opts, func(tx *raftstore.Tx) (err error) {
		if err := p.checkPrefixBits(tx); err != nil {
			return err
		}
		claim, err = p.takeClaim(tx, owner, claimstore.ProposePrefix, len(opts) > 0)
		return err
	})
	if err != nil {
		return netip.Prefix{}, fmt.Errorf("glue: taking a prefix from %s: %w", p.claims.Prefix, err)
	}

	return claim.Prefix, nil
}

// Free deletes all claims of owner. An owner without claims is not an error. The options and the errors are those of
// Store.Update.
func (p *Pool) Free(ctx context.Context, owner string, opts ...raftstore.WriteOption) error {
	err := p.update(ctx, opts, func(tx *raftstore.Tx) error {
		p.FreeTx(tx, owner)
		return nil
	})
	if err != nil {
		return fmt.Errorf("glue: freeing the claims of %q in %s: %w", owner, p.claims.Prefix, err)
	}

	return nil
}

// TakeTx is Take within Store.Update, so that an address is stored together with the row that uses it. The claim gets
// the lease or TTL of Update's options. Return TakeTx's error from the transaction's function. tx must be of the pool's
// store.
func (p *Pool) TakeTx(tx *raftstore.Tx, owner string) (netip.Addr, error) {
	claim, err := p.takeClaim(tx, owner, claimstore.ProposeAddr, true)
	if err != nil {
		return netip.Addr{}, fmt.Errorf("glue: taking an address from %s: %w", p.claims.Prefix, err)
	}
	return claim.Addr, nil
}

// TakePrefixTx is TakePrefix within Store.Update, as [Pool.TakeTx] describes.
func (p *Pool) TakePrefixTx(tx *raftstore.Tx, owner string) (netip.Prefix, error) {
	var claim service.Claim
	err := p.checkPrefixBits(tx)
	if err == nil {
		claim, err = p.takeClaim(tx, owner, claimstore.ProposePrefix, true)
	}
	if err != nil {
		return netip.Prefix{}, fmt.Errorf("glue: taking a prefix from %s: %w", p.claims.Prefix, err)
	}

	return claim.Prefix, nil
}

// FreeTx is Free within Store.Update. If the claims cannot be read, Update fails.
func (p *Pool) FreeTx(tx *raftstore.Tx, owner string) {
	for _, claim := range p.findClaims(tx, owner) {
		tx.Delete(p.claims.Prefix + claim.Key())
	}
}

// AdmitService is the Admit of a table of services, whose keys are namespace/name:
//
//	services.Admit = pool.AdmitService
//
// The table's Put and Update then complete a service as [service.Allocator] does, with the same errors, and Delete
// frees what the service had. The service and the claims to its virtual IPs and node ports change in one transaction.
// Get the row to see the result. A Put that omits these values keeps them, so it is safe to repeat. The claims follow
// the row's lease, so change that only through this table. If the row has a TTL, its claims are free once it expires.
//
// The owner of the claims is the service's key; do not pass that key to Take or Free. A service's author cannot set
// LoadBalancerIPs. Their provider updates them through a second Table with the same prefix and no Admit.
func (p *Pool) AdmitService(tx *raftstore.Tx, key string, old, s *clusterparts.Service) error {
	if old == nil && s == nil { // a row that does not decode may still have claims
		p.FreeTx(tx, key)
		return nil
	}
	return p.claims.AdmitService(tx, p.cfg, key, old, s)
}

// update is Store.Update, but does not give up while other nodes change the claims.
func (p *Pool) update(ctx context.Context, opts []raftstore.WriteOption, f func(*raftstore.Tx) error) error {
	select {
	case p.turn <- struct{}{}:
		defer func() { <-p.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}

	for {
		attempts := 0
		_, err := p.store.Update(ctx, func(tx *raftstore.Tx) error {
			attempts++
			return f(tx)
		}, opts...)

		// A condition of the caller's that fails ends Update at its first attempt.
		isContended := errors.Is(err, raftstore.ErrConflict) && attempts > 1
		if !isContended || ctx.Err() != nil {
			return err
		}
	}
}

// takeClaim gives owner's claim the lifetime of Update's options. Without mayHaveOptions, a permanent claim is not
// written again, so that a restart needs no space in the store.
func (p *Pool) takeClaim(
	tx *raftstore.Tx, owner string, propose claimstore.Proposer, mayHaveOptions bool,
) (service.Claim, error) {
	if !utf8.ValidString(owner) { // JSON would store another name
		return service.Claim{}, &clusterparts.FieldError{Object: "Claim", Path: "owner", Reason: "must be UTF-8"}
	}

	pool, err := service.NewPool(p.cfg)
	if err != nil {
		return service.Claim{}, err
	}

	for _, held := range p.findClaims(tx, owner) {
		if err := pool.SetClaim(held); err != nil {
			return service.Claim{}, err
		}
	}

	claim, err := p.claims.Take(tx, pool, owner, p.avoidingTaken(propose))
	if err != nil {
		return service.Claim{}, err
	}

	kv, err := tx.Get(p.claims.Prefix + claim.Key())
	if err == nil && (mayHaveOptions || kv.Lease != 0 || !kv.Expires.IsZero()) {
		tx.Delete(kv.Key) // so that the put keeps no expiry
		tx.Put(kv.Key, kv.Value)
	}
	return claim, err
}
