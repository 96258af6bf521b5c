package etcdapi

import (
	"context"
	"errors"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

func requiresLeader(ctx context.Context) bool {
	return slices.Contains(metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey),
		rpctypes.MetadataHasLeader)
}

func (s *Server) interceptRequest(
	ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler,
) (_ any, err error) {
	counters := s.metrics.methods[info.FullMethod]
	began := counters.countStart()
	defer func() { counters.countEnd(began, err) }()

	waits := info.FullMethod == lockMethod || info.FullMethod == campaignMethod
	if !waits {
		s.inFlight.Add(1)
		defer s.inFlight.Add(-1)
	}

	if s.isDraining.Load() {
		return nil, s.finishRequest(ctx, rpctypes.ErrGRPCStopped)
	}
	if !s.hasLeader() && requiresLeader(ctx) {
		return nil, s.finishRequest(ctx, rpctypes.ErrGRPCNoLeader)
	}

	if waits {
		response, err := handle(withAdmission(ctx), request)
		return response, s.finishRequest(ctx, err)
	}

	// The store sheds by this deadline, also if the client has set none. A write that it did not shed would time out,
	// and leave its client in doubt whether it was applied.
	limited, cancel := context.WithTimeout(ctx, s.cfg.RequestTimeout)
	defer cancel()

	size := int64(bulkSize(request))
	if size > 0 {
		held := s.bulkBytes.Add(size)
		if held > maxBulkBytes {
			s.bulkBytes.Add(-size)
			proto.Reset(request.(proto.Message)) // gRPC would keep the values alive during the pause
			pauseBeforeRejecting(limited)
			return nil, s.finishRequest(ctx, raftstore.ErrOverloaded)
		}
		defer s.bulkBytes.Add(-size)
	}

	response, err := handle(limited, request)
	return response, s.finishRequest(ctx, err)
}

// maxBulkBytes bounds the large writes in progress. gRPC reads a request before it asks the server, so a write that
// waits for the store waits in this process, and not at its caller.
const maxBulkBytes = 128 << 20

// pauseBeforeRejecting keeps a client that retries at once from spinning. It leaves half of the time until ctx's
// deadline, so that the error reaches the client.
func pauseBeforeRejecting(ctx context.Context) {
	deadline, _ := ctx.Deadline()
	retry.Sleep(ctx, min(100*time.Millisecond, time.Until(deadline)/2))
}

// bulkSize returns the size of a large write, and 0 for any other request. Small writes and locks must get through.
func bulkSize(request any) int {
	size := 0
	switch r := request.(type) {
	case *pb.PutRequest:
		size = len(r.Value)
	case *pb.TxnRequest:
		size = proto.Size(r)
	}

	if size < 4<<10 {
		return 0
	}
	return size
}

func (s *Server) interceptStream(
	service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler,
) error {
	counters := s.metrics.methods[info.FullMethod]
	began := counters.countStart()
	err := s.serveStream(service, s.admitStream(stream), handle)
	counters.countEnd(began, err)
	return err
}

func (s *Server) serveStream(service any, stream grpc.ServerStream, handle grpc.StreamHandler) error {
	s.streams.Add(1)
	defer s.streams.Add(-1)

	if !requiresLeader(stream.Context()) {
		return s.finishRequest(stream.Context(), handle(service, stream))
	}

	// A new stream has the grace of a running one. Those of a dead leader all come here during the election.
	if s.status.Load().isPastGrace && !s.hasLeader() {
		return s.finishRequest(stream.Context(), rpctypes.ErrGRPCNoLeader)
	}

	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()

	led := s.status.Load().led
	defer context.AfterFunc(led, cancel)()

	err := handle(service, streamWithContext{stream, ctx})
	if err != nil && s.ctx.Err() != nil {
		err = rpctypes.ErrGRPCStopped // after "no leader" a client would give up instead of going on with another node
	} else if err != nil && led.Err() != nil {
		err = rpctypes.ErrGRPCNoLeader
	}

	return s.finishRequest(stream.Context(), err)
}

type streamWithContext struct {
	grpc.ServerStream
	ctx context.Context
}

func (s streamWithContext) Context() context.Context { return s.ctx }

// receiveInBackground lets a handler wait for requests and for its context at once. The goroutine ends with the stream,
// that is just after the handler.
func receiveInBackground[T any](ctx context.Context, s *Server, receive func() (*T, error)) <-chan received[T] {
	requests := make(chan received[T])
	s.goroutines.Go(func() {
		for {
			request, err := receive()
			select {
			case requests <- received[T]{request, err}:
			case <-ctx.Done():
				return
			}
			if err != nil {
				return
			}
		}
	})

	return requests
}

type received[T any] struct {
	request *T
	err     error
}

// finishRequest counts a request, and turns its error into etcd's. ctx is the client's.
func (s *Server) finishRequest(ctx context.Context, err error) error {
	s.requests.Add(1)
	if err == nil {
		return nil
	}
	s.failures.Add(1)
	_, isStatus := status.FromError(err)
	if !isStatus && ctx.Err() != nil && !errors.Is(err, raftstore.ErrOverloaded) {
		return status.FromContextError(ctx.Err()).Err()
	}
	return s.toEtcdError(err)
}

// etcdErrors has the first that matches. Clients recognize etcd's errors by their text.
var etcdErrors = []struct{ ours, theirs error }{
	{raftstore.ErrResultTooLarge, errResponseTooLarge},
	{raftstore.ErrUnknownOutcome, rpctypes.ErrGRPCTimeout}, // before its reasons, which would say that nothing was written
	{raftstore.ErrOverloaded, rpctypes.ErrGRPCRequestTooManyRequests},
	{context.DeadlineExceeded, rpctypes.ErrGRPCTimeout},
	{raftstore.ErrFuture, rpctypes.ErrGRPCFutureRev},
	{raftstore.ErrNotFound, rpctypes.ErrGRPCKeyNotFound},
	{raftstore.ErrNoLease, rpctypes.ErrGRPCLeaseNotFound},
	{raftstore.ErrLeaseTaken, rpctypes.ErrGRPCLeaseExist},
	{raftstore.ErrTooLarge, rpctypes.ErrGRPCRequestTooLarge},
	{raftstore.ErrQuota, rpctypes.ErrGRPCNoSpace},
	{raftstore.ErrDiskFull, rpctypes.ErrGRPCNoSpace},
	{raftstore.ErrDenied, rpctypes.ErrGRPCPermissionDenied},
	{raftstore.ErrNotLeader, rpctypes.ErrGRPCNotLeader},
	{raftstore.ErrNoMajority, rpctypes.ErrGRPCUnhealthy},
	{raftstore.ErrClockSkew, rpctypes.ErrGRPCUnhealthy},
	{raftstore.ErrCorrupt, rpctypes.ErrGRPCCorrupt},
	{raftstore.ErrStorage, rpctypes.ErrGRPCStopped},
	{raftstore.ErrRemoved, rpctypes.ErrGRPCStopped},
	{clusterparts.ErrClosed, rpctypes.ErrGRPCStopped},
}

func (s *Server) toEtcdError(err error) error {
	if _, isStatus := status.FromError(err); isStatus {
		return err
	}

	for _, e := range etcdErrors {
		if errors.Is(err, e.ours) {
			return e.theirs
		}
	}

	switch {
	case errors.As(err, new(*raftstore.CompactedError)):
		return rpctypes.ErrGRPCCompacted
	case errors.As(err, new(*clusterparts.FieldError)):
		return status.Error(codes.InvalidArgument, err.Error())
	}

	s.cfg.Logger.Warn("a request failed", "error", err)
	return status.Error(codes.Unknown, err.Error())
}

// notOffered refuses a call that has no counterpart in the store, and says what to do instead.
func notOffered(why string) error { return status.Error(codes.Unimplemented, "etcdapi: "+why) }
