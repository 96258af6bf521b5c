package etcdapi

import (
	"context"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// errRightsLost has the code after which clients open a new stream. There each watch is judged by itself.
var errRightsLost = status.Error(codes.Unavailable, "etcdapi: the client's permissions have changed")

// admission remembers the rights by which a call that lasts was let in: a stream, or the wait for a lock. It is nil for
// others.
type admission struct {
	mu      sync.Mutex
	policy  *policy // that it was last checked against
	rights  *rights // nil until it has passed a check
	hasLost bool    // some of its rights
}

type admissionKey struct{}

func withAdmission(ctx context.Context) context.Context {
	return context.WithValue(ctx, admissionKey{}, &admission{})
}

func admissionOf(ctx context.Context) *admission {
	a, _ := ctx.Value(admissionKey{}).(*admission)
	return a
}

// hasPassed reports whether the call has been let in as a user.
func (a *admission) hasPassed() bool {
	if a == nil {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.rights != nil && a.rights != everybody
}

// record takes nil for a client without any rights.
func (a *admission) record(p *policy, r *rights) {
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.rights != nil && a.rights != r {
		a.hasLost = a.hasLost || r == nil || !r.includes(a.rights)
	}
	a.policy, a.rights = p, r
}

func (a *admission) verdict(p *policy) (isCurrent bool, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.hasLost {
		return true, errRightsLost
	}
	return a.policy == p, nil
}

// admittedStream ends when its client has lost a right. What it sends was read from the local replica before, so it
// sends nothing that was written after the loss.
type admittedStream struct {
	grpc.ServerStream
	server    *Server
	ctx       context.Context
	admission *admission
}

func (s *Server) admitStream(stream grpc.ServerStream) grpc.ServerStream {
	ctx := withAdmission(stream.Context())
	return &admittedStream{stream, s, ctx, admissionOf(ctx)}
}

func (s *admittedStream) Context() context.Context { return s.ctx }

func (s *admittedStream) SendMsg(message any) error {
	p, err := s.server.localPolicy()
	if err != nil {
		return err
	}

	isCurrent, err := s.admission.verdict(p)
	if !isCurrent {
		r, _ := s.server.identify(s.ctx, p, s.admission.hasPassed()) // no rights is a loss only if it had some
		s.admission.record(p, r)
		_, err = s.admission.verdict(p)
	}

	if err != nil {
		return err
	}

	return s.ServerStream.SendMsg(message)
}
