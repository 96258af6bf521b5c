package etcdapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"runtime"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/clusterparts/clusterparts/internal/webguard"
)

// gatewayPaths has the paths of each method below /v3.
var gatewayPaths = map[string][]string{
	"Range":                {"kv/range"},
	"Put":                  {"kv/put"},
	"DeleteRange":          {"kv/deleterange"},
	"Txn":                  {"kv/txn"},
	"Compact":              {"kv/compaction"},
	"Watch":                {"watch"},
	"LeaseGrant":           {"lease/grant"},
	"LeaseKeepAlive":       {"lease/keepalive"},
	"LeaseRevoke":          {"lease/revoke", "kv/lease/revoke"},
	"LeaseTimeToLive":      {"lease/timetolive", "kv/lease/timetolive"},
	"LeaseLeases":          {"lease/leases", "kv/lease/leases"},
	"MemberList":           {"cluster/member/list"},
	"MemberAdd":            {"cluster/member/add"},
	"MemberRemove":         {"cluster/member/remove"},
	"MemberUpdate":         {"cluster/member/update"},
	"MemberPromote":        {"cluster/member/promote"},
	"Status":               {"maintenance/status"},
	"Alarm":                {"maintenance/alarm"},
	"Defragment":           {"maintenance/defragment"},
	"Hash":                 {"maintenance/hash"},
	"HashKV":               {"maintenance/hashkv"},
	"Snapshot":             {"maintenance/snapshot"},
	"MoveLeader":           {"maintenance/transfer-leadership"},
	"AuthStatus":           {"auth/status"},
	"Authenticate":         {"auth/authenticate"},
	"AuthEnable":           {"auth/enable"},
	"AuthDisable":          {"auth/disable"},
	"UserAdd":              {"auth/user/add"},
	"UserGet":              {"auth/user/get"},
	"UserList":             {"auth/user/list"},
	"UserDelete":           {"auth/user/delete"},
	"UserChangePassword":   {"auth/user/changepw"},
	"UserGrantRole":        {"auth/user/grant"},
	"UserRevokeRole":       {"auth/user/revoke"},
	"RoleAdd":              {"auth/role/add"},
	"RoleGet":              {"auth/role/get"},
	"RoleList":             {"auth/role/list"},
	"RoleDelete":           {"auth/role/delete"},
	"RoleGrantPermission":  {"auth/role/grant"},
	"RoleRevokePermission": {"auth/role/revoke"},
	"Lock":                 {"lock/lock"},
	"Unlock":               {"lock/unlock"},
	"Campaign":             {"election/campaign"},
	"Proclaim":             {"election/proclaim"},
	"Leader":               {"election/leader"},
	"Observe":              {"election/observe"},
	"Resign":               {"election/resign"},
}

// newJSONGateway calls the gRPC services directly, with their messages in JSON.
func (s *Server) newJSONGateway() http.Handler {
	mux := http.NewServeMux()
	encoders := make(chan struct{}, runtime.GOMAXPROCS(0))
	route := func(method string, serve func(*jsonStream) error) {
		for _, path := range gatewayPaths[method] {
			for _, version := range []string{"POST /v3/", "POST /v3beta/"} {
				mux.HandleFunc(version+path, func(w http.ResponseWriter, r *http.Request) {
					stream := newJSONStream(w, r, s.cfg.maxMessageBytes())
					stream.encoders = encoders
					stream.finishResponse(serve(stream))
				})
			}
		}
	}

	for description, service := range s.services {
		if description == &healthpb.Health_ServiceDesc { // it has a Watch too
			continue
		}

		for _, method := range description.Methods {
			route(method.MethodName, func(stream *jsonStream) error {
				response, err := method.Handler(service, stream.ctx, stream.receiveOnlyRequest, s.interceptRequest)
				if err != nil {
					return err
				}
				return stream.writeMessage("", response.(proto.Message))
			})
		}

		for _, method := range description.Streams {
			info := &grpc.StreamServerInfo{FullMethod: "/" + description.ServiceName + "/" + method.StreamName}
			route(method.StreamName, func(stream *jsonStream) error {
				_ = stream.control.EnableFullDuplex()        // it fails only for HTTP/2, which does not come here
				stream.w.Header().Set("Connection", "close") // a read may still be waiting when the stream ends
				defer stream.stopReading()
				return s.interceptStream(service, stream, info, method.Handler)
			})
		}
	}

	monitoring := http.NewServeMux()
	s.handleMonitoring(monitoring)
	s.handleMonitoring(mux)

	routes := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if clientOf(r.Context()).isMonitor {
			monitoring.ServeHTTP(w, r)
		} else {
			mux.ServeHTTP(w, r)
		}
	})

	// TLS ends before net/http, so no request shows it. With TLS the browser checks the host.
	secured := http.NewCrossOriginProtection().Handler(routes)
	plain := webguard.Handler(routes, "etcdapi.Config.Hosts (etcdkv: -hosts)", s.cfg.Hosts)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if clientOf(r.Context()).hasTLS {
			secured.ServeHTTP(w, r)
		} else {
			plain.ServeHTTP(w, r)
		}
	})
}

// jsonStream is a request over HTTP as a gRPC stream. Its body has one JSON object for each message.
type jsonStream struct {
	grpc.ServerStream // nil: the services use only the methods below

	ctx      context.Context
	w        http.ResponseWriter
	control  *http.ResponseController
	body     *io.LimitedReader
	decoder  *json.Decoder
	maxBytes int64         // of a message
	encoders chan struct{} // a semaphore of the gateway
	hasBegun bool
}

func newJSONStream(w http.ResponseWriter, r *http.Request, maxMessageBytes int) *jsonStream {
	s := &jsonStream{ctx: r.Context(), w: w, control: http.NewResponseController(w), body: &io.LimitedReader{R: r.Body}}
	s.maxBytes = 2 * int64(maxMessageBytes) // base64 is a third larger
	s.ctx = metadata.NewIncomingContext(s.ctx, metadata.MD{
		rpctypes.MetadataRequireLeaderKey: r.Header.Values("Grpc-Metadata-" + rpctypes.MetadataRequireLeaderKey),
		rpctypes.TokenFieldNameGRPC:       r.Header.Values("Grpc-Metadata-" + rpctypes.TokenFieldNameGRPC),
		rpctypes.TokenFieldNameSwagger:    r.Header.Values("Authorization"),
	})

	s.decoder = json.NewDecoder(s.body)
	w.Header().Set("Content-Type", "application/json")
	return s
}

func (s *jsonStream) Context() context.Context { return s.ctx }

// stopReading ends a read that is still waiting, which must not outlast the handler.
func (s *jsonStream) stopReading() { _ = s.control.SetReadDeadline(time.Now()) }

func (s *jsonStream) RecvMsg(message any) error {
	var text json.RawMessage
	s.body.N = s.maxBytes

	err := s.decoder.Decode(&text)
	if err == nil {
		err = protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(text, message.(proto.Message))
	}

	switch {
	case err != nil && s.body.N == 0:
		return rpctypes.ErrGRPCRequestTooLarge
	case err != nil && !errors.Is(err, io.EOF):
		return status.Error(codes.InvalidArgument, err.Error())
	}

	return err
}

// receiveOnlyRequest takes an empty body for an empty request.
func (s *jsonStream) receiveOnlyRequest(message any) error {
	_ = s.control.SetReadDeadline(time.Now().Add(time.Minute))
	if err := s.RecvMsg(message); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	// Only at the end of the body does net/http begin to notice that a client has left, such as one that waits for a
	// lock.
	_, _ = io.Copy(io.Discard, s.body)
	_ = s.control.SetReadDeadline(time.Time{})
	return nil
}

func (s *jsonStream) SendMsg(message any) error {
	if err := s.writeMessage("result", message.(proto.Message)); err != nil {
		return err
	}
	return s.control.Flush()
}

// writeMessage writes a message alone, or as a line with an object that has it in field.
func (s *jsonStream) writeMessage(field string, message proto.Message) error {
	text, err := s.encode(field, message)
	s.hasBegun = true
	if err == nil {
		_, err = s.w.Write(text)
	}
	return err
}

// encode returns the only copy that waits for a client that does not read. It makes several more on the way, so the
// watchers of a large value take turns.
func (s *jsonStream) encode(field string, message proto.Message) ([]byte, error) {
	if hasLargeEvents(message) {
		s.encoders <- struct{}{}
		defer func() { <-s.encoders }()
	}

	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(message)
	line, end := bytes.NewBuffer(make([]byte, 0, len(text)+len(field)+8)), ""
	if field != "" {
		line.WriteString(`{"` + field + `":`)
		end = "}\n"
	}

	if err == nil {
		err = json.Compact(line, text) // protojson adds spaces at random
	}

	return append(line.Bytes(), end...), err
}

var httpStatuses = map[codes.Code]int{
	codes.InvalidArgument:    http.StatusBadRequest,
	codes.FailedPrecondition: http.StatusBadRequest,
	codes.OutOfRange:         http.StatusBadRequest,
	codes.NotFound:           http.StatusNotFound,
	codes.PermissionDenied:   http.StatusForbidden,
	codes.ResourceExhausted:  http.StatusTooManyRequests,
	codes.Unimplemented:      http.StatusNotImplemented,
	codes.Unavailable:        http.StatusServiceUnavailable,
	codes.DeadlineExceeded:   http.StatusGatewayTimeout,
	codes.Unauthenticated:    http.StatusUnauthorized,
}

func (s *jsonStream) finishResponse(err error) {
	if err == nil {
		return
	}
	failure, field := status.Convert(err), "error"
	if !s.hasBegun {
		s.w.WriteHeader(cmp.Or(httpStatuses[failure.Code()], http.StatusInternalServerError))
		field = ""
	}
	_ = s.writeMessage(field, failure.Proto()) // there is nobody left to tell
}
