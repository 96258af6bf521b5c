package etcdapi_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestMain(m *testing.M) { leak.Main(m) }

// lab is a cluster in virtual time.
type lab struct {
	*testing.T
	*raftstoretest.Cluster
	ctx context.Context
}

func inLab(t *testing.T, nodes int, test func(*lab), opts ...raftstoretest.Option) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		defer cancel()
		test(&lab{t, raftstoretest.New(t, nodes, opts...), ctx})
	})
}

func (l *lab) serve(node string, cfg etcdapi.Config) *etcdapi.Server {
	host, _, _ := net.SplitHostPort(l.Addr(node))
	cfg.Store, cfg.Network, cfg.Listen = l.Node(node), l.Network(node), net.JoinHostPort(host, "2379")
	cfg.PasswordCost = 4
	s := must(etcdapi.Open(cfg))
	l.Cleanup(func() { s.Close() })
	return s
}

type etcdClient struct {
	pb.KVClient
	pb.WatchClient
	pb.LeaseClient
	pb.ClusterClient
	pb.MaintenanceClient
	pb.AuthClient
	conn *grpc.ClientConn
}

func (l *lab) dial(s *etcdapi.Server, cfg *tls.Config) *etcdClient {
	security := insecure.NewCredentials()
	if cfg != nil {
		security = credentials.NewTLS(cfg)
	}

	conn := must(grpc.NewClient("passthrough:///"+s.Addr().String(), grpc.WithTransportCredentials(security),
		grpc.WithStaticStreamWindowSize(64<<10), // what the client does not read stays on the server
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return l.Network("app").DialContext(ctx, "tcp", addr)
		})))
	l.Cleanup(func() { conn.Close() })

	return &etcdClient{
		pb.NewKVClient(conn),
		pb.NewWatchClient(conn),
		pb.NewLeaseClient(conn),
		pb.NewClusterClient(conn),
		pb.NewMaintenanceClient(conn),
		pb.NewAuthClient(conn),
		conn,
	}
}

func (l *lab) connectTo(node string) *etcdClient { return l.dial(l.serve(node, etcdapi.Config{}), nil) }

// request sends plain HTTP: a POST if there is a body. The caller closes the response.
func (l *lab) request(ctx context.Context, addr netip.AddrPort, path, token, body string) (*http.Response, error) {
	request := must(http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr.String()+path,
		strings.NewReader(body)))
	if body != "" {
		request.Method = http.MethodPost
	}
	if token != "" {
		request.Header.Set("Authorization", token)
	}
	return (&http.Transport{DialContext: l.Network("app").DialContext, DisableKeepAlives: true}).RoundTrip(request)
}

// expectAnswer returns the submatches of a pattern in "status body".
func (l *lab) expectAnswer(addr netip.AddrPort, path, token, body, pattern string) []string {
	l.Helper()
	response := must(l.request(l.ctx, addr, path, token, body))
	defer response.Body.Close()
	answer := fmt.Sprintf("%d %s", response.StatusCode, must(io.ReadAll(response.Body)))
	match := regexp.MustCompile(pattern).FindStringSubmatch(answer)
	if match == nil {
		l.Errorf("%s %s: got %s, want %s", path, body, answer, pattern)
	}
	return match
}

func (l *lab) expectError(what string, err, want error) {
	l.Helper()
	if !errors.Is(err, want) {
		l.Errorf("%s: got %v, want %v", what, err, want)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func putOp(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}}
}

func nestedOp(ops ...*pb.RequestOp) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: ops}}}
}

func createRequest(r *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
}

func rangeOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}
