package etcdapi

import (
	"context"
	"errors"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts/raftstore"
)

// A request must pass two checks: Config.Permissions, by the client's certificate, and etcd's roles, by its token or
// else its certificate. Either permits everything while it is not in use, except to a client that needs a login.

var errNeedsLogin = status.Error(codes.PermissionDenied,
	"etcdapi: this address needs a client certificate or a login, and authentication is disabled; "+
		"enable it through a loopback address, or set Insecure (etcdkv: -insecure)")

// userTable has each user's own permissions. A nil table permits everything.
type userTable map[string]user

type user struct {
	permissions    raftstore.Permissions
	isUnrestricted bool
}

var (
	readAllKeys  = raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.GetKey, Range: &raftstore.Range{}}}}
	writeAllKeys = raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.DeleteKey, Range: &raftstore.Range{}}}}
)

func newUserTable(all raftstore.Permissions) userTable {
	if all == nil {
		return nil
	}

	users := userTable{}
	for _, p := range all {
		p.Read, p.Write = slices.Clone(p.Read), slices.Clone(p.Write)
		own := append(users[p.Name].permissions, p)
		users[p.Name] = user{own, own.Check([]string{p.Name}, writeAllKeys) == nil}
	}

	delete(users, "") // that is a client without a certificate
	return users
}

func (s *Server) isUnrestricted(ctx context.Context) bool {
	return s.users == nil || s.users[userOf(ctx)].isUnrestricted
}

func (s *Server) checkPermissions(ctx context.Context, t *raftstore.Txn) error {
	if s.isUnrestricted(ctx) {
		return nil
	}

	name := userOf(ctx)
	u, isKnown := s.users[name]

	err := raftstore.ErrDenied
	if isKnown {
		err = u.permissions.Check([]string{name}, *t)
	}

	if errors.Is(err, raftstore.ErrDenied) {
		s.denials.Add(1)
		s.cfg.Logger.Debug("denied a request", "user", name, "error", err)
	}

	return err
}

// identify returns the client's rights. In a call that has been admitted, a token does not expire.
func (s *Server) identify(ctx context.Context, p *policy, isAdmitted bool) (*rights, error) {
	if !p.Enabled {
		// Authentication is state of the store, which an administrator or a restore can switch off at any time.
		if clientOf(ctx).needsLogin {
			return nil, errNeedsLogin
		}
		return everybody, nil
	}

	name := userOf(ctx)
	if token := tokenOf(ctx); token != "" {
		user, issued, isValid := p.verifyToken(token)
		if !isValid || !s.tokenUses.renew(token, issued, s.cfg.TokenTTL) && !isAdmitted {
			return nil, rpctypes.ErrGRPCInvalidAuthToken
		}
		name = user
	}

	switch {
	case name == "":
		return nil, rpctypes.ErrGRPCUserEmpty
	case p.rights[name] == nil:
		return nil, rpctypes.ErrGRPCPermissionDenied
	}

	return p.rights[name], nil
}

func (s *Server) checkRights(ctx context.Context, suffice func(*rights) bool) (*policy, *rights, error) {
	p, err := s.localPolicy()
	if err != nil {
		return nil, nil, err
	}

	call := admissionOf(ctx)
	r, err := s.identify(ctx, p, call.hasPassed())
	call.record(p, r)
	if err == nil && !suffice(r) {
		err = rpctypes.ErrGRPCPermissionDenied
	}

	return p, r, err
}

// newestPolicy has every change that was acknowledged before the call.
func (s *Server) newestPolicy(ctx context.Context) (*policy, error) {
	if err := s.store.WaitReady(ctx); err != nil {
		return nil, err
	}
	return s.localPolicy()
}

// authorizeRights goes by the local replica, and catches up before it refuses. It can so permit what has just been
// forbidden, and each caller has its way to exclude that: see DESIGN.md.
func (s *Server) authorizeRights(ctx context.Context, suffice func(*rights) bool) (*policy, *rights, error) {
	p, r, err := s.checkRights(ctx, suffice)
	if err != nil && s.hasLeader() {
		limited, cancel := context.WithTimeout(ctx, s.cfg.RequestTimeout)
		defer cancel()
		if s.store.WaitReady(limited) == nil {
			p, r, err = s.checkRights(ctx, suffice)
		}
	}

	if err != nil && p != nil {
		s.denials.Add(1)
		s.cfg.Logger.Debug("denied a request", "error", err)
	}

	return p, r, err
}

// authorizeTxn checks that the client may run t, and use the leases that it names. It returns the policy that it went
// by.
func (s *Server) authorizeTxn(ctx context.Context, t *raftstore.Txn) (*policy, error) {
	p, r, err := s.authorizeRights(ctx, func(r *rights) bool { return r.mayRun(t) })
	if err != nil || r.isRoot && s.isUnrestricted(ctx) {
		return p, err
	}

	if err := s.checkPermissions(ctx, t); err != nil {
		return nil, err
	}

	leases := map[raftstore.LeaseID]bool{}
	collectLeases(t, leases)
	for id := range leases {
		if err := s.authorizeLease(ctx, id, raftstore.DeleteKey); err != nil {
			return nil, err
		}
	}

	return p, nil
}

func collectLeases(t *raftstore.Txn, leases map[raftstore.LeaseID]bool) {
	for _, branch := range [][]raftstore.Op{t.Then, t.Else} {
		for _, op := range branch {
			if op.Txn != nil {
				collectLeases(op.Txn, leases)
			} else if op.Lease != 0 {
				leases[op.Lease] = true
			}
		}
	}
}

// authorizeUser lets any known user pass.
func (s *Server) authorizeUser(ctx context.Context) error {
	_, err := s.authorizeTxn(ctx, &raftstore.Txn{})
	return err
}

// authorizeInspection is for administrators, and also works on a node that has lost its leader.
func (s *Server) authorizeInspection(ctx context.Context) error {
	if s.hasLeader() {
		return s.authorizeAdministrator(ctx)
	}
	if err := s.store.WaitRevision(ctx, 0); err != nil {
		return err
	}
	return s.authorizeLocalAdministrator(ctx)
}

// authorizeAdministrator needs a leader.
func (s *Server) authorizeAdministrator(ctx context.Context) error {
	if err := s.store.WaitReady(ctx); err != nil {
		return err
	}
	return s.authorizeLocalAdministrator(ctx)
}

// authorizeRoot needs the role root, but only any entry in Config.Permissions.
func (s *Server) authorizeRoot(ctx context.Context) error {
	if _, _, err := s.authorizeRights(ctx, func(r *rights) bool { return r.isRoot }); err != nil {
		return err
	}
	return s.checkPermissions(ctx, &raftstore.Txn{})
}

func (s *Server) authorizeLocalAdministrator(ctx context.Context) error {
	if err := s.authorizeRoot(ctx); err != nil {
		return err
	}
	return s.checkPermissions(ctx, &writeAllKeys)
}

func (s *Server) authorizeRead(ctx context.Context, keys raftstore.Range) error {
	_, _, err := s.authorizeRights(ctx, func(r *rights) bool { return r.mayRead(keys) })
	if err != nil || s.isUnrestricted(ctx) {
		return err
	}
	return s.checkPermissions(ctx, &raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.GetKey, Range: new(keys)}}})
}

// authorizeLease needs the permission to do an operation of this kind on each key of the lease.
func (s *Server) authorizeLease(ctx context.Context, id raftstore.LeaseID, kind raftstore.Kind) error {
	_, r, err := s.authorizeRights(ctx, func(*rights) bool { return true })
	if err != nil || r.isRoot && s.isUnrestricted(ctx) {
		return err
	}

	if err := s.checkPermissions(ctx, &raftstore.Txn{}); err != nil {
		return err
	}

	keys, err := s.store.LeaseKeys(ctx, id)
	if errors.Is(err, raftstore.ErrNoLease) {
		return nil // the request says so in its own way
	}

	for i := 0; i < len(keys) && err == nil; i++ {
		_, err = s.authorizeTxn(ctx, &raftstore.Txn{Then: []raftstore.Op{{Kind: kind, Key: keys[i]}}})
	}

	return err
}

var errStoreIsGuarded = errors.New(
	"etcd's authentication is enabled, so only etcd's API serves keys; for a backup use etcdctl snapshot save",
)

// CheckStoreClients is a function for [raftstore.Config.CheckClients]. While authentication is enabled, the
// function refuses package client at the store's own port, because that port does not check roles. Set the function on
// every node. CheckStoreClients works without a Server.
func CheckStoreClients(ctx context.Context, store *raftstore.Store) error {
	a, _, err := readRow[struct{ Enabled bool }](ctx, store, accountsKey, raftstore.Local())
	if err == nil && a.Enabled {
		return errStoreIsGuarded
	}
	return err
}
