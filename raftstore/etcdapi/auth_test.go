package etcdapi_test

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

func TestPermissionsByCommonName(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		ca := must(certs.NewAuthority("ca", time.Hour))
		issue := func(name string, hosts ...string) *tls.Config {
			cert, key, err := ca.Issue(name, time.Hour, hosts...)
			return &tls.Config{
				Certificates: []tls.Certificate{must(tls.X509KeyPair(cert, must(key, err)))}, ServerName: "n0",
				RootCAs: ca.Pool(), ClientCAs: ca.Pool(), ClientAuth: tls.VerifyClientCertIfGiven,
			}
		}

		permissions := raftstore.Permissions{
			{Name: "admin", Write: []string{""}},
			{Name: "app", Write: []string{"app/"}},
			{Name: "app", Read: []string{"config/"}},
			{Name: "", Write: []string{""}},
		}
		s := l.serve("n0", etcdapi.Config{TLS: issue("n0"), Permissions: permissions})
		permissions[1].Write[0], permissions[2].Read[0] = "", "" // the server has its own copy

		admin, app, secret := l.dial(s, issue("admin")), l.dial(s, issue("app", "admin")), []byte("secret")
		lease := must(admin.LeaseGrant(l.ctx, &pb.LeaseGrantRequest{TTL: 60})).ID
		must(admin.Put(l.ctx, &pb.PutRequest{Key: secret, Lease: lease}))
		must(app.Put(l.ctx, &pb.PutRequest{
			Key:   []byte("app/a"),
			Lease: must(app.LeaseGrant(l.ctx, &pb.LeaseGrantRequest{TTL: 60})).ID,
		}))
		must(app.Range(l.ctx, &pb.RangeRequest{Key: []byte("config/"), RangeEnd: []byte("config0")}))

		renewals := must(app.LeaseKeepAlive(l.ctx))
		renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease})
		for what, err := range map[string]error{
			"Range":              errorOf(app.Range(l.ctx, &pb.RangeRequest{Key: []byte("config/"), RangeEnd: []byte{0}})),
			"RangeStream":        errorOf(must(app.RangeStream(l.ctx, &pb.RangeRequest{Key: secret})).Recv()),
			"Put":                errorOf(app.Put(l.ctx, &pb.PutRequest{Key: []byte("config/a")})),
			"Put on the lease":   errorOf(app.Put(l.ctx, &pb.PutRequest{Key: []byte("app/a"), Lease: lease})),
			"DeleteRange":        errorOf(app.DeleteRange(l.ctx, &pb.DeleteRangeRequest{Key: secret})),
			"a comparison":       errorOf(app.Txn(l.ctx, &pb.TxnRequest{Compare: []*pb.Compare{{Key: secret}}})),
			"a nested operation": errorOf(app.Txn(l.ctx, &pb.TxnRequest{Failure: []*pb.RequestOp{nestedOp(putOp("secret"))}})),
			"LeaseRevoke":        errorOf(app.LeaseRevoke(l.ctx, &pb.LeaseRevokeRequest{ID: lease})),
			"LeaseKeepAlive":     errorOf(renewals.Recv()),
			"a lease's keys":     errorOf(app.LeaseTimeToLive(l.ctx, &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true})),
			"LeaseLeases":        errorOf(app.LeaseLeases(l.ctx, &pb.LeaseLeasesRequest{})),
			"Compact":            errorOf(app.Compact(l.ctx, &pb.CompactionRequest{Revision: 2})),
			"HashKV":             errorOf(app.HashKV(l.ctx, &pb.HashKVRequest{})),
			"MemberRemove":       errorOf(app.MemberRemove(l.ctx, &pb.MemberRemoveRequest{})),
			"MoveLeader":         errorOf(app.MoveLeader(l.ctx, &pb.MoveLeaderRequest{})),
			"an unknown name":    errorOf(l.dial(s, issue("nobody")).Status(l.ctx, &pb.StatusRequest{})),
			"no certificate":     errorOf(l.dial(s, &tls.Config{RootCAs: ca.Pool(), ServerName: "n0"}).Range(l.ctx, &pb.RangeRequest{Key: secret})),
		} {
			l.expectError(what, err, rpctypes.ErrGRPCPermissionDenied)
		}

		watch := must(app.Watch(l.ctx))
		watch.Send(createRequest(&pb.WatchCreateRequest{RangeEnd: []byte{0}}))
		if got := must(watch.Recv()); !got.Canceled || !strings.Contains(got.CancelReason, "permission denied") {
			l.Error(got)
		}

		for name, want := range map[string]int{"admin": http.StatusOK, "app": http.StatusForbidden} {
			transport := &http.Transport{
				TLSClientConfig: issue(name), ForceAttemptHTTP2: true, DisableKeepAlives: true, // as curl does
				DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
					return l.Network("app").DialContext(ctx, network, addr)
				},
			}

			response := must((&http.Client{Transport: transport}).Post("https://"+s.Addr().String()+"/v3/kv/range",
				"", strings.NewReader(`{"key":"c2VjcmV0"}`)))
			if body, _ := io.ReadAll(response.Body); response.StatusCode != want {
				l.Errorf("%s in JSON: %s %s", name, response.Status, body)
			}

			response.Body.Close()
		}
	})
}
