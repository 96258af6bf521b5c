package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// copyUsers leaves alone the users and roles that the destination has. No API gives out passwords, so each new user
// gets one that nobody knows.
func (c *copier) copyUsers(ctx context.Context) error {
	roles, err := c.source.RoleList(ctx, &pb.AuthRoleListRequest{})
	var users *pb.AuthUserListResponse
	if err == nil {
		users, err = c.source.UserList(ctx, &pb.AuthUserListRequest{})
	}

	switch code := status.Code(err); {
	case code == codes.Unimplemented, err == nil && len(roles.Roles)+len(users.Users) == 0:
		return nil
	case code == codes.PermissionDenied:
		fmt.Fprintln(c.report, "not copied: users and roles, which only the role root can read")
		return nil
	}

	for i := 0; err == nil && i < len(roles.Roles); i++ {
		err = c.copyRole(ctx, roles.Roles[i])
	}

	for i := 0; err == nil && i < len(users.Users); i++ {
		err = c.copyUser(ctx, users.Users[i])
	}

	if err != nil {
		return fmt.Errorf("copying users and roles: %w", err)
	}

	fmt.Fprintf(c.report,
		"copied %d users and %d roles, but no passwords; at the destination, run etcdctl user passwd for each, and then auth enable\n",
		len(users.Users), len(roles.Roles))
	return nil
}

func (c *copier) copyRole(ctx context.Context, name string) error {
	role, err := c.source.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: name})
	if err == nil {
		_, err = c.destination.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name})
	}

	if errors.Is(err, rpctypes.ErrGRPCRoleAlreadyExist) {
		fmt.Fprintf(c.report, "kept the destination's role %.100q\n", name)
		return nil
	}

	for i := 0; err == nil && name != "root" && i < len(role.Perm); i++ {
		if len(role.Perm[i].Key) == 0 { // etcd 3.4 has it for "from the first key"
			role.Perm[i].Key = firstKey
		}
		_, err = c.destination.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{
			Name: name,
			Perm: role.Perm[i],
		})
	}

	return err
}

func (c *copier) copyUser(ctx context.Context, name string) error {
	user, err := c.source.UserGet(ctx, &pb.AuthUserGetRequest{Name: name})
	if err == nil {
		_, err = c.destination.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: rand.Text()})
	}

	if errors.Is(err, rpctypes.ErrGRPCUserAlreadyExist) {
		fmt.Fprintf(c.report, "kept the destination's user %.100q\n", name)
		return nil
	}

	for i := 0; err == nil && i < len(user.Roles); i++ {
		_, err = c.destination.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: user.Roles[i]})
	}

	return err
}
