package grpctest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// TestRollingChange replaces all endpoints and all routes, round after round, while clients call without a pause. No
// call may fail or be applied twice, and a stream that began before the first round lives through all of them.
func TestRollingChange(t *testing.T) {
	forEachTransport(t, func(t *testing.T, over transport) {
		r := startRollout(t, over)
		pinned := r.startServer()
		r.publishEndpoints([]*countingServer{pinned}, nil)
		ctx := t.Context()
		longLived := openStream(t, ctx, dialGateway(t, over, r.gateway), bidirectional)
		require.NoError(t, sendText(longLived, "first"))
		requireMessage(t, longLived, "first")

		stopLoad := r.startLoad()
		old := []*countingServer{pinned}
		rounds := scale.ForRace(scale.N(60), 2)
		for round := range rounds {
			fresh := []*countingServer{r.startServer(), r.startServer()}
			if round%2 == 0 { // the gateway hears first that the old servers will stop
				r.publishEndpoints(fresh, old)
			} else { // they stop while it still takes them for ready
				r.publishEndpoints(append(fresh, old...), nil)
			}

			r.awaitCalls(fresh)
			for _, s := range old {
				r.stopping.Go(s.GracefulStop)
			}

			r.replaceRoutes(round + 1)
			r.awaitCalls(fresh)
			r.publishEndpoints(fresh, nil)
			old = fresh

			require.NoError(t, sendText(longLived, "again"))
			requireMessage(t, longLived, "again")
		}

		calls := stopLoad()
		require.NoError(t, longLived.CloseSend())
		requireEnd(t, longLived)
		require.Equal(t, calls+1, r.served.Load(), "calls that servers began")
		t.Logf("%d calls in %d rounds", calls, rounds)
	})
}

// rollout is a gateway in front of one service whose servers come and go.
type rollout struct {
	t        *testing.T
	over     transport
	listener gateway.Listener
	gateway  *gateway.Gateway
	served   atomic.Int64
	stopping sync.WaitGroup
}

type countingServer struct {
	server
	calls atomic.Int64
}

func startRollout(t *testing.T, over transport) *rollout {
	r := &rollout{t: t, over: over, listener: over.newListener(t)}
	t.Cleanup(r.stopping.Wait)
	r.gateway = startGateway(t, nil)
	r.replaceRoutes(0)
	return r
}

func (r *rollout) startServer() *countingServer {
	s := new(countingServer)
	s.server = startServer(r.t, r.over, func(stream grpc.ServerStream) error {
		r.served.Add(1)
		s.calls.Add(1)
		return echoMessages(stream)
	})
	return s
}

// publishEndpoints gives each server a slice of its own, as each has another port.
func (r *rollout) publishEndpoints(ready, terminating []*countingServer) {
	service := clusterparts.Service{
		Namespace: "default",
		Name:      "echo",
		Ports:     []clusterparts.ServicePort{{Name: "grpc", Port: 50051}},
	}

	for i, s := range slices.Concat(ready, terminating) {
		service.Slices = append(service.Slices, &clusterparts.EndpointSlice{
			Namespace: service.Namespace, Name: fmt.Sprint("echo-", s.addr.Port), Service: service.Name,
			Ports: []clusterparts.EndpointPort{{Name: "grpc", Port: uint16(s.addr.Port)}},
			Endpoints: []clusterparts.Endpoint{
				{
					Addr:        netip.MustParseAddr("127.0.0.1"),
					Ready:       i < len(ready),
					Serving:     true,
					Terminating: i >= len(ready),
				},
			},
		})
	}

	require.NoError(r.t, r.gateway.SetService(service))
}

// replaceRoutes leaves no route of the previous version. In every third version the backend's settings differ, so that
// it cannot keep its connections.
func (r *rollout) replaceRoutes(version int) {
	backend := gateway.Backend{Service: "default/echo", TLS: r.over.newBackendTLS(r.t)}
	if version%3 == 2 {
		backend.Protocol = gateway.HTTP2
	}

	match := []gateway.Match{{Prefix: echoService}, {Path: echoMethod}}[version%2]
	route := gateway.Route{
		Name:     fmt.Sprint("v", version),
		Matches:  []gateway.Match{match},
		Backends: []gateway.Backend{backend},
	}

	require.NoError(r.t, r.gateway.SetRoutes(compileRoutes(r.t, r.listener, route)))
}

// awaitCalls waits until each server has begun some more calls.
func (r *rollout) awaitCalls(servers []*countingServer) {
	for _, s := range servers {
		want := s.calls.Load() + 10
		require.Eventually(r.t, func() bool { return s.calls.Load() >= want }, patience, time.Millisecond,
			"calls at %v", s.addr)
	}
}

// startLoad makes unary calls and short streams on several connections, until stop is called, which returns their
// number.
func (r *rollout) startLoad() (stop func() int64) {
	var (
		clients   sync.WaitGroup
		isStopped atomic.Bool
		calls     atomic.Int64
	)

	for range 2 {
		conn := dialGateway(r.t, r.over, r.gateway)
		for _, messages := range []int{1, 1, 1, 4} {
			clients.Go(func() {
				for !isStopped.Load() {
					text := fmt.Sprint(calls.Add(1), strings.Repeat(".", 100))
					if err := checkEcho(conn, text, messages); err != nil {
						r.t.Errorf("a call with %d messages failed: %v", messages, err)
						return
					}
				}
			})
		}
	}

	stop = func() int64 {
		isStopped.Store(true)
		clients.Wait()
		return calls.Load()
	}
	r.t.Cleanup(func() { stop() })

	return stop
}

// checkEcho makes one call, which is unary if it has one message.
func checkEcho(conn *grpc.ClientConn, text string, messages int) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()

	if messages == 1 {
		reply, err := callUnary(ctx, conn, echoMethod, text)
		if err == nil && reply != text {
			err = fmt.Errorf("sent %q, got %q", text, reply)
		}
		return err
	}

	stream, err := conn.NewStream(ctx, &bidirectional, echoMethod)
	if err != nil {
		return err
	}

	for range messages {
		sendText(stream, text) // receiveText reports why it failed
		if reply, err := receiveText(stream); err != nil || reply != text {
			return fmt.Errorf("sent %q, got %q: %w", text, reply, err)
		}
	}

	stream.CloseSend()
	if _, err := receiveText(stream); !errors.Is(err, io.EOF) {
		return fmt.Errorf("at the end of the stream: %w", err)
	}

	return nil
}
