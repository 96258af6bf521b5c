package main

import (
	"context"
	"net"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
)

// emptyServer stores nothing. It answers each get with the same value, and sends each put to all watches.
type emptyServer struct {
	pb.UnimplementedKVServer
	pb.UnimplementedWatchServer
	value []byte

	mu      sync.RWMutex // a stream has one sender at a time
	watches map[pb.Watch_WatchServer]int64
}

func startEmpty(context.Context, string) ([]string, func() error, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, nil, err
	}
	server, empty := grpc.NewServer(), &emptyServer{value: make([]byte, 256), watches: map[pb.Watch_WatchServer]int64{}}
	pb.RegisterKVServer(server, empty)
	pb.RegisterWatchServer(server, empty)
	go server.Serve(listener) //nolint:errcheck // ends with Stop
	return []string{listener.Addr().String()}, func() error { server.Stop(); return nil }, nil
}

func newHeader() *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: 1 << 63, MemberId: 1 << 63, Revision: 2, RaftTerm: 2}
}

func (s *emptyServer) Range(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{
		Header: newHeader(),
		Count:  1,
		Kvs:    []*mvccpb.KeyValue{{Key: r.Key, Value: s.value, ModRevision: 2}},
	}, nil
}

func (s *emptyServer) Put(_ context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	s.mu.RLock()
	isWatched := len(s.watches) > 0
	s.mu.RUnlock()

	if !isWatched {
		return &pb.PutResponse{Header: newHeader()}, nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	header, events := newHeader(), []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: r.Key, Value: r.Value, ModRevision: 2}}}
	for stream, count := range s.watches {
		for id := range count {
			if err := stream.Send(&pb.WatchResponse{Header: header, WatchId: id, Events: events}); err != nil {
				return nil, err
			}
		}
	}

	return &pb.PutResponse{Header: header}, nil
}

// Watch takes each request for the creation of a watch.
func (s *emptyServer) Watch(stream pb.Watch_WatchServer) (err error) {
	for err == nil {
		if _, err = stream.Recv(); err == nil {
			s.mu.Lock()
			err = stream.Send(&pb.WatchResponse{Header: newHeader(), WatchId: s.watches[stream], Created: true})
			s.watches[stream]++
			s.mu.Unlock()
		}
	}
	return err
}
