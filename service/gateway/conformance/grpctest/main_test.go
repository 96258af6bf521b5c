package grpctest

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestMain(m *testing.M) { leak.Main(m) }

const (
	publicHost  = "api.example.com"
	backendHost = "backend.example.com"
	echoService = "/test.Echo"
	echoMethod  = echoService + "/Call"

	patience = time.Minute // for what must happen, however busy the machine is
)

var bidirectional = grpc.StreamDesc{ClientStreams: true, ServerStreams: true}

// transport is how the two legs of a call are secured. A leg without an authority uses h2c.
type transport struct{ front, back *certs.Authority }

func forEachTransport(t *testing.T, test func(*testing.T, transport)) {
	front, err := certs.NewAuthority("front", time.Hour)
	require.NoError(t, err)
	back, err := certs.NewAuthority("back", time.Hour)
	require.NoError(t, err)
	for name, over := range map[string]transport{
		"h2c to h2c": {}, "TLS to h2c": {front: front}, "h2c to TLS": {back: back}, "TLS to TLS": {front, back},
	} {
		t.Run(name, func(t *testing.T) { test(t, over) })
	}
}

func issueCertificate(t *testing.T, authority *certs.Authority, host string) tls.Certificate {
	t.Helper()
	certPEM, keyPEM, err := authority.Issue(host, time.Hour, host)
	require.NoError(t, err)
	certificate, err := tls.X509KeyPair(certPEM, keyPEM)
	require.NoError(t, err)
	return certificate
}

// server is a gRPC server that gives every call to one handler.
type server struct {
	*grpc.Server
	addr *net.TCPAddr
}

func startServer(t *testing.T, over transport, handle func(grpc.ServerStream) error) server {
	t.Helper()
	options := []grpc.ServerOption{grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		return handle(stream)
	})}

	if over.back != nil {
		options = append(options,
			grpc.Creds(credentials.NewServerTLSFromCert(new(issueCertificate(t, over.back, backendHost)))))
	}

	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := server{grpc.NewServer(options...), l.Addr().(*net.TCPAddr)}
	go s.Serve(l)
	t.Cleanup(s.Stop)

	return s
}

func (over transport) newListener(t *testing.T) gateway.Listener {
	t.Helper()
	l := gateway.Listener{Addr: "127.0.0.1:0"}
	if over.front != nil {
		l.TLS = &gateway.ServerTLS{Certificates: []tls.Certificate{issueCertificate(t, over.front, publicHost)}}
	}
	return l
}

func (over transport) newBackendTLS(t *testing.T) *gateway.BackendTLS {
	t.Helper()
	if over.back == nil {
		return nil
	}
	authority, _, err := over.back.PEM()
	require.NoError(t, err)
	return &gateway.BackendTLS{ServerName: backendHost, RootCAs: authority}
}

func compileRoutes(t *testing.T, l gateway.Listener, routes ...gateway.Route) *gateway.Routes {
	t.Helper()
	compiled, err := gateway.NewRoutes(gateway.Spec{Listeners: []gateway.Listener{l}, Routes: routes})
	require.NoError(t, err)
	return compiled
}

func startGateway(t *testing.T, routes *gateway.Routes) *gateway.Gateway {
	t.Helper()
	g, err := gateway.Open(gateway.Config{
		Routes:    routes,
		AccessLog: slog.New(reasonLogger{slog.NewTextHandler(t.Output(), nil)}),
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, g.Close()) })
	return g
}

// reasonLogger passes on the records of calls that the gateway has failed, since the client is not told why.
type reasonLogger struct{ slog.Handler }

func (l reasonLogger) Handle(ctx context.Context, record slog.Record) error {
	for attr := range record.Attrs {
		if attr.Key == "error" {
			return l.Handler.Handle(ctx, record)
		}
	}
	return nil
}

func dialGateway(t *testing.T, over transport, g *gateway.Gateway) *grpc.ClientConn {
	t.Helper()
	security := insecure.NewCredentials()
	if over.front != nil {
		security = credentials.NewClientTLSFromCert(over.front.Pool(), "")
	}

	conn, err := grpc.NewClient("passthrough:///"+g.Addr().String(),
		grpc.WithTransportCredentials(security), grpc.WithAuthority(publicHost), grpc.WithDisableRetry(),
		grpc.WithNoProxy())
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })

	return conn
}

// connect returns a client whose calls reach handle through a gateway.
func connect(t *testing.T, over transport, handle func(grpc.ServerStream) error) *grpc.ClientConn {
	t.Helper()
	backend := gateway.Backend{Addrs: []string{startServer(t, over, handle).addr.String()}, TLS: over.newBackendTLS(t)}
	route := gateway.Route{Name: "echo", Hosts: []string{publicHost}, Backends: []gateway.Backend{backend}}
	return dialGateway(t, over, startGateway(t, compileRoutes(t, over.newListener(t), route)))
}

// testContext ends a call that hangs. It has no deadline, which gRPC would send to the server.
func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithCancel(t.Context())
	timer := time.AfterFunc(patience, cancel)
	t.Cleanup(func() { timer.Stop() })
	return ctx
}

func awaitSignal(ctx context.Context, signal <-chan struct{}) error {
	select {
	case <-signal:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func callUnary(
	ctx context.Context, conn *grpc.ClientConn, method, text string, options ...grpc.CallOption,
) (string, error) {
	var reply wrapperspb.StringValue
	err := conn.Invoke(ctx, method, wrapperspb.String(text), &reply, options...)
	return reply.GetValue(), err
}

func openStream(t *testing.T, ctx context.Context, conn *grpc.ClientConn, kind grpc.StreamDesc) grpc.ClientStream {
	t.Helper()
	stream, err := conn.NewStream(ctx, &kind, echoMethod)
	require.NoError(t, err)
	return stream
}

// messageStream is either end of a call.
type messageStream interface {
	SendMsg(any) error
	RecvMsg(any) error
}

func sendText(stream messageStream, text string) error {
	return stream.SendMsg(wrapperspb.String(text))
}

func receiveText(stream messageStream) (string, error) {
	var message wrapperspb.StringValue
	err := stream.RecvMsg(&message)
	return message.GetValue(), err
}

func requireMessage(t *testing.T, stream grpc.ClientStream, want string) {
	t.Helper()
	text, err := receiveText(stream)
	require.NoError(t, err)
	require.Equal(t, want, text)
}

// requireEnd checks that no message follows, and that the status is OK.
func requireEnd(t *testing.T, stream grpc.ClientStream) {
	t.Helper()
	_, err := receiveText(stream)
	require.Equal(t, io.EOF, err)
}

// echoMessages sends back each message until the client closes its side.
func echoMessages(stream grpc.ServerStream) error {
	for {
		text, err := receiveText(stream)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if err := sendText(stream, text); err != nil {
			return err
		}
	}
}
