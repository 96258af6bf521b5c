package conformance

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// nextUsersCall changes users and roles, or uses keys in ways whose answer has no revision but in its header.
func (r *requests) nextUsersCall() call {
	user, role := oneOf(r, "root", "ann", "ann", "bob", "bob", ""), oneOf(r, "root", "a", "a", "a", "b", "b", "b", "")
	key, end := []byte(oneOf(r, "a", "b", "c")), []byte(oneOf(r, "", "d", "\x00"))
	grant := call{"Auth/RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{
		Name: role, Perm: &authpb.Permission{PermType: authpb.Permission_Type(r.IntN(3)), Key: key, RangeEnd: end},
	}, &pb.AuthRoleGrantPermissionResponse{}}
	if r.oneIn(2) {
		return oneOf(r,
			call{"KV/Range", &pb.RangeRequest{Key: key, RangeEnd: end, CountOnly: true}, &pb.RangeResponse{}},
			call{"KV/Put", &pb.PutRequest{Key: key}, &pb.PutResponse{}},
			call{
				"KV/DeleteRange",
				&pb.DeleteRangeRequest{Key: []byte("c0"), RangeEnd: end, PrevKv: r.oneIn(2)},
				&pb.DeleteRangeResponse{},
			},
			call{"KV/Txn", &pb.TxnRequest{Compare: []*pb.Compare{{Key: key, RangeEnd: end}}}, &pb.TxnResponse{}},
		)
	}

	// etcd keeps a second grant for a range if another with its key comes first, so each key has one end.
	permission := grant.request.(*pb.AuthRoleGrantPermissionRequest).Perm
	permission.RangeEnd = map[string][]byte{"a": []byte("c"), "b": nil, "c": {0}}[string(key)]
	return oneOf(r, grant, grant,
		call{"Auth/UserAdd", &pb.AuthUserAddRequest{Name: user, Password: "secret"}, &pb.AuthUserAddResponse{}},
		// etcd takes "" for an anonymous client's own.
		call{"Auth/UserGet", &pb.AuthUserGetRequest{Name: cmp.Or(user, "nobody")}, &pb.AuthUserGetResponse{}},
		call{"Auth/UserList", &pb.AuthUserListRequest{}, &pb.AuthUserListResponse{}},
		call{
			"Auth/UserGrantRole",
			&pb.AuthUserGrantRoleRequest{User: user, Role: role},
			&pb.AuthUserGrantRoleResponse{},
		},
		call{"Auth/RoleAdd", &pb.AuthRoleAddRequest{Name: role}, &pb.AuthRoleAddResponse{}},
		call{"Auth/RoleGet", &pb.AuthRoleGetRequest{Role: role}, &pb.AuthRoleGetResponse{}},
		call{"Auth/RoleList", &pb.AuthRoleListRequest{}, &pb.AuthRoleListResponse{}},
		call{"Auth/AuthEnable", &pb.AuthEnableRequest{}, &pb.AuthEnableResponse{}},
		oneOf(r,
			call{"Auth/AuthDisable", &pb.AuthDisableRequest{}, &pb.AuthDisableResponse{}},
			call{"Auth/UserDelete", &pb.AuthUserDeleteRequest{Name: user}, &pb.AuthUserDeleteResponse{}},
			call{
				"Auth/UserRevokeRole",
				&pb.AuthUserRevokeRoleRequest{Name: user, Role: role},
				&pb.AuthUserRevokeRoleResponse{},
			},
			call{"Auth/RoleDelete", &pb.AuthRoleDeleteRequest{Role: role}, &pb.AuthRoleDeleteResponse{}},
			call{
				"Auth/RoleRevokePermission",
				&pb.AuthRoleRevokePermissionRequest{Role: role, Key: key, RangeEnd: permission.RangeEnd},
				&pb.AuthRoleRevokePermissionResponse{},
			},
		),
	)
}

// logins has the outcome of each user's login on each side, until users come or go or authentication is switched.
type logins map[[2]any]login

type login struct {
	token string
	err   error
}

// answerAs leaves out the header, since a change of users raises only our revision.
func (known logins) answerAs(ctx context.Context, conn *grpc.ClientConn, user string, c call) (proto.Message, string) {
	own, isKnown := known[[2]any{conn, user}]
	if !isKnown {
		response, err := pb.NewAuthClient(conn).Authenticate(ctx, &pb.AuthenticateRequest{
			Name:     user,
			Password: "secret",
		})
		own = login{response.GetToken(), err}
		known[[2]any{conn, user}] = own
	}

	if own.err == nil {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", own.token)
	}

	response, err := sendCall(ctx, conn, c)
	fields := response.ProtoReflect()
	fields.Clear(fields.Descriptor().Fields().ByName("header"))
	return response, fmt.Sprint(own.err, "; ", err)
}

func TestUsersAndRolesAreAsEtcds(t *testing.T) {
	t.Parallel()
	enabling := []call{
		{"Auth/UserAdd", &pb.AuthUserAddRequest{Name: "root", Password: "secret"}, &pb.AuthUserAddResponse{}},
		{"Auth/UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}, &pb.AuthUserGrantRoleResponse{}},
		{"Auth/AuthEnable", &pb.AuthEnableRequest{}, &pb.AuthEnableResponse{}},
	}

	for seed := range scale.Seeds(t, 10) {
		p, known := startPair(t, seed), logins{}
		for i := range scale.ForRace(1200, 300) {
			c, user := p.nextUsersCall(), oneOf(&p.requests, "root", "root", "ann", "bob")
			if i%100 < len(enabling) { // chance alone seldom gets there
				c, user = enabling[i%100], "root"
			}

			ours, ourErrors := known.answerAs(t.Context(), p.ours, user, c)
			theirs, theirErrors := known.answerAs(t.Context(), p.etcd, user, c)
			p.outcomes[ourErrors]++
			if ourErrors != theirErrors || !proto.Equal(ours, theirs) {
				t.Fatalf("%s: %s %v\nours: %v, %v\netcd: %v, %v",
					user, c.method, c.request, ours, ourErrors, theirs, theirErrors)
			}

			if slices.Contains([]string{"Auth/AuthEnable", "Auth/AuthDisable", "Auth/UserAdd", "Auth/UserDelete"},
				c.method) {
				clear(known)
			}
		}

		if len(p.outcomes) < scale.ForRace(15, 5) {
			t.Errorf("too few kinds of outcomes: %v", p.outcomes)
		}
	}
}

// The clients are etcd's generated ones, so this also checks the numbers of the fields.
func TestServicesExcludeTheLocksOfClientv3(t *testing.T) {
	t.Parallel()
	etcd, ctx := connect(t, startOurs(t)), t.Context()
	locks := v3lockpb.NewLockClient(etcd.ActiveConnection())
	elections := v3electionpb.NewElectionClient(etcd.ActiveConnection())
	session, lease := must(concurrency.NewSession(etcd)), int64(must(etcd.Grant(ctx, 600)).ID)
	held := must(locks.Lock(ctx, &v3lockpb.LockRequest{Name: []byte("l"), Lease: lease}))

	mutex := concurrency.NewMutex(session, "l")
	if err := mutex.TryLock(ctx); err == nil || string(held.Key) != fmt.Sprintf("l/%x", lease) {
		t.Errorf("clientv3 holds the lock beside %s", held.Key)
	}

	must(locks.Unlock(ctx, &v3lockpb.UnlockRequest{Key: held.Key}))
	must(0, mutex.TryLock(ctx))

	name := &v3electionpb.LeaderRequest{Name: []byte("e")}
	leader := must(elections.Campaign(ctx, &v3electionpb.CampaignRequest{
		Name:  name.Name,
		Lease: lease,
		Value: []byte("1"),
	})).Leader

	must(elections.Proclaim(ctx, &v3electionpb.ProclaimRequest{Leader: leader, Value: []byte("2")}))
	kv := must(must(elections.Observe(ctx, name)).Recv()).Kv
	if string(kv.Value) != "2" || kv.Lease != lease || kv.CreateRevision != leader.Rev {
		t.Error(kv, leader)
	}

	must(elections.Resign(ctx, &v3electionpb.ResignRequest{Leader: leader}))
	must(0, concurrency.NewElection(session, "e").Campaign(ctx, "3"))
	if kv := must(elections.Leader(ctx, name)).Kv; string(kv.Value) != "3" {
		t.Error(kv)
	}
}
