package grpctest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// What the gateway answers by itself must reach a gRPC client as the status that tells it what to do.
func TestGatewayErrors(t *testing.T) {
	forEachTransport(t, func(t *testing.T, over transport) {
		hanging := startServer(t, over, func(stream grpc.ServerStream) error {
			<-stream.Context().Done()
			return stream.Context().Err()
		})

		conn := dialGateway(t, over, startGateway(t, compileRoutes(t, over.newListener(t),
			gateway.Route{
				Name:     "empty",
				Matches:  []gateway.Match{{Prefix: "/test.Empty"}},
				Backends: []gateway.Backend{{Service: "default/none"}},
			},
			gateway.Route{
				Name:     "slow",
				Matches:  []gateway.Match{{Prefix: "/test.Slow"}},
				Timeouts: gateway.Timeouts{Request: 20 * time.Millisecond},
				Backends: []gateway.Backend{{Addrs: []string{hanging.addr.String()}, TLS: over.newBackendTLS(t)}},
			},
		)))

		for method, want := range map[string]codes.Code{
			"/test.Unrouted/Call": codes.Unimplemented,
			"/test.Empty/Call":    codes.Unavailable,
			"/test.Slow/Call":     codes.DeadlineExceeded,
		} {
			_, err := callUnary(testContext(t), conn, method, "")
			require.Equal(t, want, status.Code(err), "%s: %v", method, err)
			require.NotContains(t, err.Error(), hanging.addr.String())
		}
	})
}

func TestServerDiesInMidStream(t *testing.T) {
	forEachTransport(t, func(t *testing.T, over transport) {
		s := startServer(t, over, echoMessages)
		backend := gateway.Backend{Addrs: []string{s.addr.String()}, TLS: over.newBackendTLS(t)}
		routes := compileRoutes(t, over.newListener(t), gateway.Route{
			Name:     "echo",
			Backends: []gateway.Backend{backend},
		})
		stream := openStream(t, testContext(t), dialGateway(t, over, startGateway(t, routes)), bidirectional)
		require.NoError(t, sendText(stream, "before"))
		requireMessage(t, stream, "before")
		s.Stop()
		_, err := receiveText(stream)
		require.Contains(t, []codes.Code{codes.Unavailable, codes.Internal}, status.Code(err), err)
	})
}
