package etcdapi

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/clusterparts/clusterparts/raftstore"
)

// userTable has each user's own permissions. A nil table permits everything.
type userTable map[string]user

type user struct {
	permissions    raftstore.Permissions
	isUnrestricted bool
}

var writeAllKeys = raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.DeleteKey, Range: &raftstore.Range{}}}}

func newUserTable(all raftstore.Permissions) userTable {
	if all == nil {
		return nil
	}
	users := userTable{}
	for _, p := range all {
		own := append(users[p.Name].permissions, p)
		users[p.Name] = user{own, own.Check([]string{p.Name}, writeAllKeys) == nil}
	}
	delete(users, "") // that is a client without a certificate
	return users
}

func (s *Server) isUnrestricted(ctx context.Context) bool {
	return s.users == nil || s.users[userOf(ctx)].isUnrestricted
}

// authorizeTxn checks that the client may run t, and use the leases that it names.
func (s *Server) authorizeTxn(ctx context.Context, t *raftstore.Txn) error {
	if s.isUnrestricted(ctx) {
		return nil
	}
	if err := s.checkPermissions(ctx, t); err != nil {
		return err
	}
	leases := map[raftstore.LeaseID]bool{}
	collectLeases(t, leases)
	for id := range leases {
		if err := s.authorizeLease(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

func (s *Server) checkPermissions(ctx context.Context, t *raftstore.Txn) error {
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

// authorizeUser lets any user pass who has an entry in the permissions.
func (s *Server) authorizeUser(ctx context.Context) error {
	return s.authorizeTxn(ctx, &raftstore.Txn{})
}

func (s *Server) authorizeAdministrator(ctx context.Context) error {
	return s.authorizeTxn(ctx, &writeAllKeys)
}

func (s *Server) authorizeRead(ctx context.Context, keys raftstore.Range) error {
	if s.isUnrestricted(ctx) {
		return nil
	}
	return s.checkPermissions(ctx, &raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.GetKey, Range: &keys}}})
}

// authorizeLease needs the permission to write each key of the lease.
func (s *Server) authorizeLease(ctx context.Context, id raftstore.LeaseID) error {
	if err := s.authorizeUser(ctx); err != nil || s.isUnrestricted(ctx) {
		return err
	}
	keys, err := s.store.LeaseKeys(ctx, id)
	if errors.Is(err, raftstore.ErrNoLease) {
		return nil // the request says so in its own way
	}
	for i := 0; i < len(keys) && err == nil; i++ {
		err = s.checkPermissions(ctx, &raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.DeleteKey, Key: keys[i]}}})
	}
	return err
}

// authService has no users and roles of its own to manage.
type authService struct {
	pb.UnimplementedAuthServer
	*Server
}

// AuthStatus reports whether there are permissions.
func (s authService) AuthStatus(context.Context, *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	return &pb.AuthStatusResponse{Header: s.currentHeader(), Enabled: s.users != nil}, nil
}

// Authenticate gives the answer after which clients with a password go on without a token.
func (authService) Authenticate(context.Context, *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	return nil, rpctypes.ErrGRPCAuthNotEnabled
}

func (authService) AuthEnable(context.Context, *pb.AuthEnableRequest) (*pb.AuthEnableResponse, error) {
	return nil, errNoUsers
}

func (authService) UserAdd(context.Context, *pb.AuthUserAddRequest) (*pb.AuthUserAddResponse, error) {
	return nil, errNoUsers
}

func (authService) RoleAdd(context.Context, *pb.AuthRoleAddRequest) (*pb.AuthRoleAddResponse, error) {
	return nil, errNoUsers
}

var errNoUsers = notOffered("there are no passwords and roles; users are the common names of certificates, and the server's configuration has their permissions")
