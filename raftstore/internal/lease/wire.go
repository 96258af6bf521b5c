package lease

import (
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// Request asks the leader to renew a lease or, if ReadOnly is set, only for its remaining TTL.
type Request struct {
	ID       int64
	ReadOnly bool
}

// Response is a lease's granted and remaining TTL. TTL is 0 if the lease does not exist or is about to expire.
type Response struct{ TTL, Left time.Duration }

// On the wire, a batch is a uvarint count followed by its elements. A request is a uvarint ID and a byte, 1 for
// ReadOnly. A response is TTL and Left as uvarints, in nanoseconds.

// AppendRequests encodes a batch of requests.
func AppendRequests(b []byte, requests []Request) []byte {
	b = codec.AppendUint(b, uint64(len(requests)))
	for _, a := range requests {
		b = codec.AppendBool(codec.AppendUint(b, uint64(a.ID)), a.ReadOnly)
	}
	return b
}

// DecodeRequests decodes a batch of requests.
func DecodeRequests(b []byte) ([]Request, error) {
	d := codec.Decoder{B: b}
	n := d.Count()
	requests := make([]Request, 0, min(n, 1024))
	for range n {
		requests = append(requests, Request{int64(d.Uint()), d.Bool()})
		if d.Err != nil {
			return nil, d.Err
		}
	}

	return requests, d.End()
}

// AppendResponses encodes a batch of responses.
func AppendResponses(b []byte, responses []Response) []byte {
	b = codec.AppendUint(b, uint64(len(responses)))
	for _, a := range responses {
		b = codec.AppendUint(codec.AppendUint(b, uint64(a.TTL)), uint64(a.Left))
	}
	return b
}

// DecodeResponses decodes the responses to n requests.
func DecodeResponses(b []byte, n int) ([]Response, error) {
	d := codec.Decoder{B: b}
	if d.Count() != n {
		d.Fail()
		return nil, d.Err
	}

	responses := make([]Response, 0, n)
	for range n {
		responses = append(responses, Response{time.Duration(d.Uint()), time.Duration(d.Uint())})
	}

	return responses, d.End()
}
