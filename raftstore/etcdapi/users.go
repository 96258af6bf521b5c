package etcdapi

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"maps"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts/raftstore"
)

// authService manages etcd's users and roles. Its checks come in etcd's order.
type authService struct {
	pb.UnimplementedAuthServer
	*Server
}

var (
	errNoPassword = status.Error(codes.Unknown,
		"auth: authentication failed, password was given for no password user")
	errPasswordTooLong = status.Error(codes.InvalidArgument, "etcdapi: password is longer than 72 bytes")
	errBadHash         = status.Error(codes.InvalidArgument,
		"etcdapi: hashedPassword is not a hash of bcrypt in base64")
	errOlderNodes = status.Error(codes.FailedPrecondition,
		"etcdapi: upgrade all nodes first: older ones would serve everybody")
)

// AuthStatus counts Config.Permissions as authentication too.
func (s authService) AuthStatus(ctx context.Context, _ *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	p, err := s.newestPolicy(ctx)
	if err != nil {
		return nil, err
	}
	return &pb.AuthStatusResponse{
		Header:       s.currentHeader(),
		Enabled:      p.Enabled || s.users != nil,
		AuthRevision: max(p.revision, 1),
	}, nil
}

func (s authService) Authenticate(ctx context.Context, r *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	p, err := s.newestPolicy(ctx)
	if err != nil {
		return nil, err
	}

	user := p.Users[r.Name]
	switch {
	case !p.Enabled:
		return nil, rpctypes.ErrGRPCAuthNotEnabled // clients with a password then go on without a token
	case user != nil && user.NoPassword:
		return nil, errNoPassword
	}

	isRight := false
	err = s.withHashingTurn(ctx, func() {
		if user == nil { // it takes as long, so that the time does not tell who exists
			_, _ = bcrypt.GenerateFromPassword(nil, s.cfg.PasswordCost)
		} else {
			isRight = bcrypt.CompareHashAndPassword(user.Hash, []byte(r.Password)) == nil
		}
	})

	if err != nil {
		return nil, err
	}

	if !isRight {
		s.denials.Add(1)
		s.cfg.Logger.Info("refused a password", "user", r.Name[:min(len(r.Name), 100)])
		return nil, rpctypes.ErrGRPCAuthFailed
	}

	return &pb.AuthenticateResponse{Header: s.currentHeader(), Token: p.newToken(r.Name, time.Now())}, nil
}

// withHashingTurn leaves half of the processors to the store, however many clients try passwords.
func (s *Server) withHashingTurn(ctx context.Context, hash func()) error {
	select {
	case s.hashingTurns <- struct{}{}:
		hash()
		<-s.hashingTurns
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// hashPassword prefers a hash that the client has made.
func (s authService) hashPassword(ctx context.Context, password, hashed string) (hash []byte, err error) {
	if err := s.authorizeAdministrator(ctx); err != nil {
		return nil, err
	}

	if hashed != "" {
		hash, err = base64.StdEncoding.DecodeString(hashed)
		if err == nil {
			_, err = bcrypt.Cost(hash)
		}
		if err != nil {
			return nil, errBadHash
		}
		return hash, nil
	}

	turnErr := s.withHashingTurn(ctx, func() {
		hash, err = bcrypt.GenerateFromPassword([]byte(password), s.cfg.PasswordCost)
	})

	if errors.Is(err, bcrypt.ErrPasswordTooLong) {
		return nil, errPasswordTooLong
	}

	return hash, errors.Join(turnErr, err)
}

// changeAccounts checks the client after each read of the row, so one who has lost the role meanwhile changes nothing.
func (s authService) changeAccounts(ctx context.Context, change func(*accounts) error) (*pb.ResponseHeader, error) {
	err := updateRow(ctx, s.store, accountsKey, func(a *accounts) error {
		if err := s.authorizeLocalAdministrator(ctx); err != nil {
			return err
		}

		if a.Users == nil {
			a.Users = map[string]*account{}
		}
		if a.Roles == nil {
			a.Roles = map[string][]grant{}
		}

		return change(a)
	})

	return s.currentHeader(), err
}

func (s authService) changeUser(
	ctx context.Context, name string, change func(*accounts, *account) error,
) (*pb.ResponseHeader, error) {
	return s.changeAccounts(ctx, func(a *accounts) error {
		if a.Users[name] == nil {
			return rpctypes.ErrGRPCUserNotFound
		}
		return change(a, a.Users[name])
	})
}

// readAccounts is for administrators, and for users who ask about what is their own.
func (s authService) readAccounts(ctx context.Context, isOwn func(p *policy, user string) bool) (*policy, error) {
	if err := s.store.WaitReady(ctx); err != nil {
		return nil, err
	}
	p, r, err := s.authorizeRights(ctx, func(*rights) bool { return true })
	if err == nil && (isOwn == nil || !p.Enabled || !isOwn(p, r.user)) {
		err = s.authorizeLocalAdministrator(ctx)
	}
	return p, err
}

func (s authService) AuthEnable(ctx context.Context, _ *pb.AuthEnableRequest) (*pb.AuthEnableResponse, error) {
	if err := s.authorizeAdministrator(ctx); err != nil {
		return nil, err
	}

	// stored: v0.2.0. A log of that release keeps its version while a member may still run the release, which ignores
	// users and roles. This call changes nothing, and fails exactly then.
	if err := s.store.AdvanceRevision(ctx, 0); errors.Is(err, raftstore.ErrVersion) {
		return nil, errOlderNodes
	} else if err != nil {
		return nil, err
	}

	header, err := s.changeAccounts(ctx, func(a *accounts) error {
		switch {
		case a.Users[root] == nil:
			return rpctypes.ErrGRPCRootUserNotExist
		case !slices.Contains(a.Users[root].Roles, root):
			return rpctypes.ErrGRPCRootRoleNotExist
		case !a.Enabled:
			a.Enabled, a.TokenKey = true, make([]byte, 32)
			_, _ = rand.Read(a.TokenKey) // it never fails
		}

		return nil
	})

	return &pb.AuthEnableResponse{Header: header}, err
}

func (s authService) AuthDisable(ctx context.Context, _ *pb.AuthDisableRequest) (*pb.AuthDisableResponse, error) {
	header, err := s.changeAccounts(ctx, func(a *accounts) error {
		a.Enabled, a.TokenKey = false, nil
		return nil
	})
	return &pb.AuthDisableResponse{Header: header}, err
}

func (s authService) UserAdd(ctx context.Context, r *pb.AuthUserAddRequest) (_ *pb.AuthUserAddResponse, err error) {
	added := &account{NoPassword: r.Options.GetNoPassword()}
	if !added.NoPassword {
		added.Hash, err = s.hashPassword(ctx, r.Password, r.HashedPassword)
		if err != nil {
			return nil, err
		}
	}

	header, err := s.changeAccounts(ctx, func(a *accounts) error {
		switch {
		case r.Name == "":
			return rpctypes.ErrGRPCUserEmpty
		case a.Users[r.Name] != nil:
			return rpctypes.ErrGRPCUserAlreadyExist
		}
		a.Users[r.Name] = added
		return nil
	})

	return &pb.AuthUserAddResponse{Header: header}, err
}

func (s authService) UserDelete(ctx context.Context, r *pb.AuthUserDeleteRequest) (*pb.AuthUserDeleteResponse, error) {
	header, err := s.changeUser(ctx, r.Name, func(a *accounts, _ *account) error {
		if a.Enabled && r.Name == root {
			return rpctypes.ErrGRPCInvalidAuthMgmt
		}
		delete(a.Users, r.Name)
		return nil
	})
	return &pb.AuthUserDeleteResponse{Header: header}, err
}

// UserChangePassword with an empty password leaves none that fits.
func (s authService) UserChangePassword(
	ctx context.Context, r *pb.AuthUserChangePasswordRequest,
) (_ *pb.AuthUserChangePasswordResponse, err error) {
	var hash []byte
	if r.Password != "" || r.HashedPassword != "" {
		hash, err = s.hashPassword(ctx, r.Password, r.HashedPassword)
		if err != nil {
			return nil, err
		}
	}

	header, err := s.changeUser(ctx, r.Name, func(_ *accounts, user *account) error {
		if !user.NoPassword {
			user.Hash = hash
		}
		return nil
	})

	return &pb.AuthUserChangePasswordResponse{Header: header}, err
}

func (s authService) UserGrantRole(
	ctx context.Context, r *pb.AuthUserGrantRoleRequest,
) (*pb.AuthUserGrantRoleResponse, error) {
	header, err := s.changeUser(ctx, r.User, func(a *accounts, user *account) error {
		if _, exists := a.Roles[r.Role]; !exists && r.Role != root {
			return rpctypes.ErrGRPCRoleNotFound
		}
		if i, hasIt := slices.BinarySearch(user.Roles, r.Role); !hasIt {
			user.Roles = slices.Insert(user.Roles, i, r.Role)
		}
		return nil
	})

	return &pb.AuthUserGrantRoleResponse{Header: header}, err
}

func (user *account) revokeRole(role string) (hadIt bool) {
	i, hadIt := slices.BinarySearch(user.Roles, role)
	if hadIt {
		user.Roles = slices.Delete(user.Roles, i, i+1)
	}
	return hadIt
}

func (s authService) UserRevokeRole(
	ctx context.Context, r *pb.AuthUserRevokeRoleRequest,
) (*pb.AuthUserRevokeRoleResponse, error) {
	header, err := s.changeUser(ctx, r.Name, func(a *accounts, user *account) error {
		switch {
		case a.Enabled && r.Name == root && r.Role == root:
			return rpctypes.ErrGRPCInvalidAuthMgmt
		case !user.revokeRole(r.Role):
			return rpctypes.ErrGRPCRoleNotGranted
		}
		return nil
	})

	return &pb.AuthUserRevokeRoleResponse{Header: header}, err
}

func (s authService) UserGet(ctx context.Context, r *pb.AuthUserGetRequest) (*pb.AuthUserGetResponse, error) {
	p, err := s.readAccounts(ctx, func(_ *policy, user string) bool { return user == r.Name })
	switch {
	case err != nil:
		return nil, err
	case p.Users[r.Name] == nil:
		return nil, rpctypes.ErrGRPCUserNotFound
	}
	return &pb.AuthUserGetResponse{Header: s.currentHeader(), Roles: p.Users[r.Name].Roles}, nil
}

func (s authService) UserList(ctx context.Context, _ *pb.AuthUserListRequest) (*pb.AuthUserListResponse, error) {
	p, err := s.readAccounts(ctx, nil)
	if err != nil {
		return nil, err
	}
	return &pb.AuthUserListResponse{Header: s.currentHeader(), Users: slices.Sorted(maps.Keys(p.Users))}, nil
}

func (s authService) RoleAdd(ctx context.Context, r *pb.AuthRoleAddRequest) (*pb.AuthRoleAddResponse, error) {
	header, err := s.changeAccounts(ctx, func(a *accounts) error {
		switch _, exists := a.Roles[r.Name]; {
		case r.Name == "":
			return rpctypes.ErrGRPCRoleEmpty
		case exists:
			return rpctypes.ErrGRPCRoleAlreadyExist
		}
		a.Roles[r.Name] = nil
		return nil
	})

	return &pb.AuthRoleAddResponse{Header: header}, err
}

func (s authService) RoleDelete(ctx context.Context, r *pb.AuthRoleDeleteRequest) (*pb.AuthRoleDeleteResponse, error) {
	header, err := s.changeAccounts(ctx, func(a *accounts) error {
		switch _, exists := a.Roles[r.Role]; {
		case a.Enabled && r.Role == root:
			return rpctypes.ErrGRPCInvalidAuthMgmt
		case !exists:
			return rpctypes.ErrGRPCRoleNotFound
		}

		delete(a.Roles, r.Role)
		for _, user := range a.Users {
			user.revokeRole(r.Role)
		}

		return nil
	})

	return &pb.AuthRoleDeleteResponse{Header: header}, err
}

func compareRanges(a, b grant) int {
	if order := bytes.Compare(a.Key, b.Key); order != 0 {
		return order
	}
	return bytes.Compare(a.End, b.End)
}

func (s authService) RoleGrantPermission(
	ctx context.Context, r *pb.AuthRoleGrantPermissionRequest,
) (*pb.AuthRoleGrantPermissionResponse, error) {
	added := grant{r.Perm.GetPermType(), r.Perm.GetKey(), r.Perm.GetRangeEnd()}
	header, err := s.changeAccounts(ctx, func(a *accounts) error {
		grants, exists := a.Roles[r.Name]
		switch end := string(added.End); {
		case r.Perm == nil:
			return rpctypes.ErrGRPCPermissionNotGiven
		case len(added.Key) == 0 || end != "" && end != "\x00" && end <= string(added.Key):
			return rpctypes.ErrGRPCInvalidAuthMgmt
		case !exists:
			return rpctypes.ErrGRPCRoleNotFound
		}

		if i, hasRange := slices.BinarySearchFunc(grants, added, compareRanges); hasRange {
			grants[i] = added
		} else {
			a.Roles[r.Name] = slices.Insert(grants, i, added)
		}

		return nil
	})

	return &pb.AuthRoleGrantPermissionResponse{Header: header}, err
}

func (s authService) RoleRevokePermission(
	ctx context.Context, r *pb.AuthRoleRevokePermissionRequest,
) (*pb.AuthRoleRevokePermissionResponse, error) {
	header, err := s.changeAccounts(ctx, func(a *accounts) error {
		grants, exists := a.Roles[r.Role]
		i, hasRange := slices.BinarySearchFunc(grants, grant{Key: r.Key, End: r.RangeEnd}, compareRanges)
		switch {
		case !exists:
			return rpctypes.ErrGRPCRoleNotFound
		case !hasRange:
			return rpctypes.ErrGRPCPermissionNotGranted
		}

		a.Roles[r.Role] = slices.Delete(grants, i, i+1)
		return nil
	})

	return &pb.AuthRoleRevokePermissionResponse{Header: header}, err
}

func (s authService) RoleGet(ctx context.Context, r *pb.AuthRoleGetRequest) (*pb.AuthRoleGetResponse, error) {
	p, err := s.readAccounts(ctx, func(p *policy, user string) bool {
		return slices.Contains(p.Users[user].Roles, r.Role)
	})

	if err != nil {
		return nil, err
	}

	grants, exists := p.Roles[r.Role]
	if !exists {
		return nil, rpctypes.ErrGRPCRoleNotFound
	} else if r.Role == root {
		grants = []grant{{Type: authpb.Permission_READWRITE, End: []byte{0}}}
	}

	response := &pb.AuthRoleGetResponse{Header: s.currentHeader()}
	for _, g := range grants {
		response.Perm = append(response.Perm, &authpb.Permission{PermType: g.Type, Key: g.Key, RangeEnd: g.End})
	}

	return response, nil
}

func (s authService) RoleList(ctx context.Context, _ *pb.AuthRoleListRequest) (*pb.AuthRoleListResponse, error) {
	p, err := s.readAccounts(ctx, nil)
	if err != nil {
		return nil, err
	}
	return &pb.AuthRoleListResponse{Header: s.currentHeader(), Roles: slices.Sorted(maps.Keys(p.Roles))}, nil
}
