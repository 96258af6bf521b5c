package etcdapi_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

// addUsers adds root, and app, who may read and write app/, read config/ and write drop/. A user's password is its
// name.
func (l *lab) addUsers(c *etcdClient) {
	must(c.RoleAdd(l.ctx, &pb.AuthRoleAddRequest{Name: "app"}))
	for prefix, kind := range map[string]authpb.Permission_Type{
		"app":    authpb.Permission_READWRITE,
		"config": authpb.Permission_READ,
		"drop":   authpb.Permission_WRITE,
	} {
		permission := &authpb.Permission{PermType: kind, Key: []byte(prefix + "/"), RangeEnd: []byte(prefix + "0")}
		must(c.RoleGrantPermission(l.ctx, &pb.AuthRoleGrantPermissionRequest{Name: "app", Perm: permission}))
	}

	for _, name := range []string{"root", "app"} {
		must(c.UserAdd(l.ctx, &pb.AuthUserAddRequest{Name: name, Password: name}))
		must(c.UserGrantRole(l.ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
	}
}

func (l *lab) enableUsers(c *etcdClient) (root, app context.Context) {
	l.addUsers(c)
	must(c.AuthEnable(l.ctx, &pb.AuthEnableRequest{}))
	return l.logIn(c, "root"), l.logIn(c, "app")
}

func (l *lab) logIn(c *etcdClient, name string) context.Context {
	return metadata.AppendToOutgoingContext(l.ctx,
		"token", must(c.Authenticate(l.ctx, &pb.AuthenticateRequest{Name: name, Password: name})).Token)
}

func tokenIn(ctx context.Context) string {
	md, _ := metadata.FromOutgoingContext(ctx)
	return strings.Join(md.Get("token"), "")
}

func TestRolesGuardEveryPath(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		s := l.serve("n0", etcdapi.Config{})
		c, secret := l.dial(s, nil), []byte("secret")
		root, app := l.enableUsers(c)
		lease := must(c.LeaseGrant(root, &pb.LeaseGrantRequest{TTL: 60})).ID
		must(c.Put(root, &pb.PutRequest{Key: secret, Lease: lease}))
		must(c.Txn(app, &pb.TxnRequest{
			Compare: []*pb.Compare{{Key: []byte("config/a")}},
			Success: []*pb.RequestOp{putOp("app/a"), putOp("drop/a")},
		}))
		must(c.RoleGet(app, &pb.AuthRoleGetRequest{Role: "app"}))
		must(c.UserGet(app, &pb.AuthUserGetRequest{Name: "app"}))
		l.expectAnswer(s.Addr(), "/v3/lock/lock", "Bearer "+tokenIn(app), `{"name":"YXBwL2w="}`, `^200 `) // app/l
		l.expectError("a wrong password", errorOf(c.Authenticate(l.ctx, &pb.AuthenticateRequest{
			Name:     "root",
			Password: "app",
		})), rpctypes.ErrGRPCAuthFailed)
		l.expectError("a wrong name",
			errorOf(c.Authenticate(l.ctx, &pb.AuthenticateRequest{Name: "nobody"})), rpctypes.ErrGRPCAuthFailed)

		forged := metadata.AppendToOutgoingContext(l.ctx, "token", tokenIn(app)[:40]+tokenIn(root)[40:])
		for ctx, want := range map[context.Context]error{
			app:    rpctypes.ErrGRPCPermissionDenied,
			l.ctx:  rpctypes.ErrGRPCUserEmpty,
			forged: rpctypes.ErrGRPCInvalidAuthToken,
		} {
			renewals, local := must(c.LeaseKeepAlive(ctx)), &pb.RangeRequest{Key: secret, Serializable: true}
			renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease})
			for what, err := range map[string]error{
				"Range":                errorOf(c.Range(ctx, &pb.RangeRequest{Key: []byte("app/"), RangeEnd: []byte("config0")})),
				"a serializable Range": errorOf(c.Range(ctx, local)),
				"a serializable Txn":   errorOf(c.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{rangeOp(local)}})),
				"RangeStream":          errorOf(must(c.RangeStream(ctx, &pb.RangeRequest{Key: secret})).Recv()),
				"Put":                  errorOf(c.Put(ctx, &pb.PutRequest{Key: []byte("config/a")})),
				"a previous value":     errorOf(c.Put(ctx, &pb.PutRequest{Key: []byte("drop/a"), PrevKv: true})),
				"Put on the lease":     errorOf(c.Put(ctx, &pb.PutRequest{Key: []byte("app/a"), Lease: lease})),
				"DeleteRange":          errorOf(c.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("app/"), RangeEnd: []byte{0}})),
				"a comparison":         errorOf(c.Txn(ctx, &pb.TxnRequest{Compare: []*pb.Compare{{Key: secret}}})),
				"a nested operation":   errorOf(c.Txn(ctx, &pb.TxnRequest{Failure: []*pb.RequestOp{nestedOp(putOp("secret"))}})),
				"LeaseRevoke":          errorOf(c.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease})),
				"LeaseKeepAlive":       errorOf(renewals.Recv()),
				"a lease's keys":       errorOf(c.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true})),
				"LeaseLeases":          errorOf(c.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})),
				"Compact":              errorOf(c.Compact(ctx, &pb.CompactionRequest{Revision: 2})),
				"AdvanceRevision":      c.conn.Invoke(ctx, etcdapi.AdvanceRevisionMethod, &pb.CompactionRequest{Revision: 99}, &pb.CompactionResponse{}),
				"HashKV":               errorOf(c.HashKV(ctx, &pb.HashKVRequest{})),
				"disarming":            errorOf(c.Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE})),
				"Defragment":           errorOf(c.Defragment(ctx, &pb.DefragmentRequest{})),
				"Snapshot":             errorOf(must(c.Snapshot(ctx, &pb.SnapshotRequest{})).Recv()),
				"MoveLeader":           errorOf(c.MoveLeader(ctx, &pb.MoveLeaderRequest{})),
				"MemberAdd":            errorOf(c.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{"http://a:1"}})),
				"MemberRemove":         errorOf(c.MemberRemove(ctx, &pb.MemberRemoveRequest{})),
				"AuthDisable":          errorOf(c.AuthDisable(ctx, &pb.AuthDisableRequest{})),
				"UserAdd":              errorOf(c.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "new", Options: &authpb.UserAddOptions{NoPassword: true}})),
				"UserChangePassword":   errorOf(c.UserChangePassword(ctx, &pb.AuthUserChangePasswordRequest{Name: "root"})),
				"UserGrantRole":        errorOf(c.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "app", Role: "root"})),
				"UserGet":              errorOf(c.UserGet(ctx, &pb.AuthUserGetRequest{Name: "root"})),
				"RoleList":             errorOf(c.RoleList(ctx, &pb.AuthRoleListRequest{})),
			} {
				l.expectError(what, err, want)
			}

			watch := must(c.Watch(ctx))
			watch.Send(createRequest(&pb.WatchCreateRequest{Key: secret}))
			if got := must(watch.Recv()); !got.Canceled || got.CancelReason != want.Error() {
				l.Error(got)
			}

			const leader = `{"key":"c2VjcmV0","name":"c2VjcmV0","leader":{"key":"c2VjcmV0"}}` // secret
			for _, path := range strings.Fields("kv/range lock/lock lock/unlock election/campaign election/proclaim election/leader election/observe election/resign") {
				l.expectAnswer(s.Addr(), "/v3/"+path, tokenIn(ctx), leader,
					`^40[013] .*`+status.Convert(want).Message())
			}
		}

		l.expectError("Status", errorOf(c.Status(l.ctx, &pb.StatusRequest{})), rpctypes.ErrGRPCUserEmpty)
		l.expectError("LeaseGrant", errorOf(c.LeaseGrant(l.ctx, &pb.LeaseGrantRequest{TTL: 60})),
			rpctypes.ErrGRPCUserEmpty)
		l.expectAnswer(s.Addr(), "/health", "", "", `^200 `)
	})
}

func TestRowsOfUsersAreOutOfReach(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c, all := l.connectTo("n0"), []byte{0}
		root, _ := l.enableUsers(c)
		row := []byte(strings.Repeat("\xff", 64) + "accounts")
		must(l.Any().Get(l.ctx, string(row)))
		watch := must(c.Watch(root))
		watch.Send(createRequest(&pb.WatchCreateRequest{Key: all, RangeEnd: all, StartRevision: 1}))

		for _, r := range []*pb.RangeRequest{
			{Key: all, RangeEnd: all},
			{Key: row},
			{Key: row, RangeEnd: all},
			{Key: all, RangeEnd: append(row[:64:64], 0xff)},
		} {
			exists := &pb.Compare{Key: r.Key, RangeEnd: r.RangeEnd, Result: pb.Compare_GREATER}
			if must(c.Range(root, r)).Count > 0 ||
				must(c.Txn(root, &pb.TxnRequest{Compare: []*pb.Compare{exists}})).Succeeded ||
				must(c.DeleteRange(root, &pb.DeleteRangeRequest{Key: r.Key, RangeEnd: r.RangeEnd})).Deleted > 0 {
				l.Errorf("%v has reached the row", r)
			}
		}

		if err := errorOf(c.Put(root, &pb.PutRequest{Key: row})); status.Code(err) != codes.InvalidArgument {
			l.Error(err)
		}

		must(c.Put(root, &pb.PutRequest{Key: row[:63]}))
		must(watch.Recv())
		if got := must(watch.Recv()).Events; len(got) != 1 || len(got[0].Kv.Key) != 63 {
			l.Error(got)
		}
	})
}

func TestLaggingNodeGoesByTheNewestRoles(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		leader, follower := l.Leader().Stats().Name, l.Follower().Stats().Name
		c, lagging, key := l.connectTo(leader), l.connectTo(follower), []byte("app/a")
		root, app := l.enableUsers(c)
		l.Delay(leader, follower, 50*time.Millisecond)

		for what, call := range map[string]func() error{
			"Put":   func() error { return errorOf(lagging.Put(app, &pb.PutRequest{Key: key})) },
			"Txn":   func() error { return errorOf(lagging.Txn(app, &pb.TxnRequest{Compare: []*pb.Compare{{Key: key}}})) },
			"Range": func() error { return errorOf(lagging.Range(app, &pb.RangeRequest{Key: key})) },
		} {
			l.expectError(what+" just after the grant", call(), nil)
			must(c.UserRevokeRole(root, &pb.AuthUserRevokeRoleRequest{Name: "app", Role: "app"}))
			l.expectError(what+" just after the revocation", call(), rpctypes.ErrGRPCPermissionDenied)
			must(c.UserGrantRole(root, &pb.AuthUserGrantRoleRequest{User: "app", Role: "app"}))
		}
	})
}

func TestWatchEndsWithItsRight(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c, key := l.connectTo("n0"), []byte("app/a")
		open := func(ctx context.Context) pb.Watch_WatchClient {
			watch := must(c.Watch(ctx))
			watch.Send(createRequest(&pb.WatchCreateRequest{Key: key}))
			must(watch.Recv())
			return watch
		}

		anonymous := open(l.ctx)
		root, app := l.enableUsers(c)
		watch := open(app)
		must(c.RoleAdd(root, &pb.AuthRoleAddRequest{Name: "other"}))
		must(c.Put(root, &pb.PutRequest{Key: key}))
		must(watch.Recv())
		must(c.RoleDelete(root, &pb.AuthRoleDeleteRequest{Role: "app"}))
		must(c.Put(root, &pb.PutRequest{Key: key}))

		for _, w := range []pb.Watch_WatchClient{anonymous, watch} {
			if got, err := w.Recv(); status.Code(err) != codes.Unavailable {
				l.Error(got, err)
			}
		}
	})
}

func TestTokenEndsWhenIdleOrWithItsPassword(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.dial(l.serve("n0", etcdapi.Config{TokenTTL: 2 * time.Second}), nil)
		root, app := l.enableUsers(c)
		use := func(ctx context.Context) error { return errorOf(c.Status(ctx, &pb.StatusRequest{})) }

		watch := must(c.Watch(app))
		create := func(i int) {
			watch.Send(createRequest(&pb.WatchCreateRequest{Key: fmt.Append(nil, "app/", i)}))
			if got := must(watch.Recv()); got.Canceled {
				l.Error(got)
			}
		}

		create(1)
		for range 4 {
			time.Sleep(time.Second)
			l.expectError("in use", use(root), nil)
		}

		l.expectError("idle", use(app), rpctypes.ErrGRPCInvalidAuthToken)
		create(2) // a stream has no way to send another token
		app = l.logIn(c, "app")
		must(c.UserChangePassword(root, &pb.AuthUserChangePasswordRequest{Name: "app", Password: "app"}))
		l.expectError("of the old password", use(app), rpctypes.ErrGRPCInvalidAuthToken)
		must(c.AuthDisable(root, &pb.AuthDisableRequest{}))
		must(c.AuthEnable(l.ctx, &pb.AuthEnableRequest{}))
		l.expectError("from before", use(root), rpctypes.ErrGRPCInvalidAuthToken)
	})
}

func TestRowOfALaterVersionRefusesEverybody(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		must(l.Any().Put(l.ctx, strings.Repeat("\xff", 64)+"accounts", []byte(`{"Version": 2}`)))
		err := errorOf(c.Range(l.ctx, &pb.RangeRequest{Key: []byte("a")}))
		if !strings.Contains(fmt.Sprint(err), "has version 2") {
			l.Error(err)
		}
	})
}

// The row is as the first version wrote it.
func TestStoredUsersOpen(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		must(l.Any().Put(l.ctx, strings.Repeat("\xff", 64)+"accounts",
			[]byte(`{"Version":1,"Value":{"Enabled":true,"TokenKey":"a2V5",`+
				`"Users":{"app":{"Hash":"JDJhJDA0JGFiY2RlZmdoaWprbG1ub3BxcnN0dXUxWGpBc3VrWEFqQWZ2ajk5M3NTaFgvaUN1dUMweE5t","NoPassword":false,"Roles":["r"]}},`+
				`"Roles":{"r":[{"Type":1,"Key":"YQ==","End":null}]}}}`)))
		app := l.logIn(c, "app")
		must(c.Put(app, &pb.PutRequest{Key: []byte("a")}))
		l.expectError("Range", errorOf(c.Range(app, &pb.RangeRequest{Key: []byte("a")})),
			rpctypes.ErrGRPCPermissionDenied)
	})
}
