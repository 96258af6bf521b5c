package etcdapi

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// AdvanceRevisionMethod is a unary gRPC method that etcd does not have, for tools that import keys. The method takes
// etcd's CompactionRequest, calls [raftstore.Store.AdvanceRevision] with the request's revision, and returns a
// CompactionResponse. The caller needs the permissions of a compaction.
const AdvanceRevisionMethod = "/etcdapi.Revisions/Advance"

var revisionsService = grpc.ServiceDesc{
	ServiceName: "etcdapi.Revisions",
	HandlerType: (*any)(nil),
	Methods: []grpc.MethodDesc{{
		MethodName: "Advance",
		Handler: func(
			service any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor,
		) (any, error) {
			request := &pb.CompactionRequest{}
			if err := decode(request); err != nil {
				return nil, err
			}

			return intercept(ctx, request, &grpc.UnaryServerInfo{FullMethod: AdvanceRevisionMethod},
				func(ctx context.Context, _ any) (any, error) {
					s := service.(kvService)
					err := s.authorizeAdministrator(ctx)
					if err == nil {
						err = s.store.AdvanceRevision(ctx, uint64(max(request.Revision, 0)))
					}
					return &pb.CompactionResponse{Header: s.currentHeader()}, err
				})
		},
	}},
}
