package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
)

// endpointFlags say how to reach a server of etcd's API.
type endpointFlags struct {
	name, url, user string
	files           *tlsFlags
}

func addEndpointFlags(f *flag.FlagSet, name, usage string) *endpointFlags {
	e := &endpointFlags{name: name, files: addTLSFlags(f, name+"-")}
	f.StringVar(&e.url, name, "", usage)
	f.StringVar(&e.user, name+"-user", "",
		"`name:password` of a user with the role root; or the name alone, with the password in $"+e.passwordVariable())
	return e
}

func (e *endpointFlags) passwordVariable() string {
	return "ETCDKV_" + strings.ToUpper(e.name) + "_PASSWORD"
}

// etcd is a server of etcd's API.
type etcd struct {
	pb.KVClient
	pb.LeaseClient
	pb.AuthClient
	conn  *grpc.ClientConn
	login *pb.AuthenticateRequest // nil without a user
	token atomic.Pointer[string]  // nil while the server needs none
}

func (e *endpointFlags) dial(ctx context.Context) (*etcd, error) {
	u, err := url.Parse(e.url)
	if err != nil || u.Port() == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, badFlag("-"+e.name, fmt.Sprintf("is %q; must be like http://host:port", e.url))
	}

	security := insecure.NewCredentials()
	if u.Scheme == "https" {
		cfg, err := e.files.loadForEtcd()
		if err != nil {
			return nil, err
		}
		security = credentials.NewTLS(cfg)
	} else if e.files.cert+e.files.key+e.files.ca != "" {
		return nil, badFlag("-"+e.name, "must be https to use certificates")
	}

	server := &etcd{}
	if name, password, hasPassword := strings.Cut(e.user, ":"); name != "" {
		if !hasPassword {
			password = os.Getenv(e.passwordVariable())
		}
		server.login = &pb.AuthenticateRequest{Name: name, Password: password}
	}

	server.conn, err = grpc.NewClient(u.Host, grpc.WithTransportCredentials(security),
		grpc.WithUnaryInterceptor(server.interceptCall),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	if err != nil {
		return nil, err
	}

	server.KVClient, server.LeaseClient, server.AuthClient =
		pb.NewKVClient(server.conn), pb.NewLeaseClient(server.conn), pb.NewAuthClient(server.conn)
	if err = server.logIn(ctx); err == nil {
		_, err = server.Range(ctx, &pb.RangeRequest{Key: firstKey})
	}

	if errors.Is(err, rpctypes.ErrGRPCUserEmpty) {
		err = fmt.Errorf("%w; see -%s-user", err, e.name)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("-%s: %w", e.name, err), server.conn.Close())
	}

	return server, nil
}

func (e *etcd) logIn(ctx context.Context) error {
	if e.login == nil {
		return nil
	}

	response, err := e.Authenticate(ctx, e.login)
	if err == nil {
		e.token.Store(&response.Token)
	} else if errors.Is(err, rpctypes.ErrGRPCAuthNotEnabled) {
		return nil
	}

	return err
}

func (e *etcd) withToken(ctx context.Context) context.Context {
	if token := e.token.Load(); token != nil {
		return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, *token)
	}
	return ctx
}

// interceptCall limits the time, and logs in again when the token has ended, as etcd's JWTs do after five minutes.
func (e *etcd) interceptCall(
	ctx context.Context,
	method string,
	request, reply any,
	c *grpc.ClientConn,
	call grpc.UnaryInvoker,
	opts ...grpc.CallOption,
) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	if method == pb.Auth_Authenticate_FullMethodName {
		return call(ctx, method, request, reply, c, opts...)
	}

	err := call(e.withToken(ctx), method, request, reply, c, opts...)
	if errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) || errors.Is(err, rpctypes.ErrGRPCAuthOldRevision) {
		if err = e.logIn(ctx); err == nil {
			err = call(e.withToken(ctx), method, request, reply, c, opts...)
		}
	}

	return err
}
