// Package workerapi has what a worker and its server say to each other. After the handshake of package credentials the
// worker sends a [Hello] and gets a [Welcome]; from then on the connection is a link. Messages are JSON, and may only
// gain members.
package workerapi

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/link"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Version is the highest that this program speaks.
const Version = 1

// Hello says who a worker is, and what it must have in common with its server.
type Hello struct {
	Version  int            `json:"version"`
	Name     string         `json:"name"`
	Failover time.Duration  `json:"failover"`
	Settings schema.Agreed  `json:"settings"`
	Pods     []netip.Prefix `json:"pods,omitempty"`
	Process  Process        `json:"process,omitzero"` // a worker before v0.4.0 sends none
}

// Welcome is the answer to a Hello.
type Welcome struct {
	Version int      `json:"version"`
	Server  string   `json:"server"`
	Cluster string   `json:"cluster"` // the ID of its store's
	Failure *Failure `json:"failure,omitempty"`
	// Settings come also with a Failure that is about a field. A server before v0.4.0 sends none.
	Settings *Settings `json:"settings,omitempty"`
}

// Notice is what a server sends when a link begins, and whenever it changes. A server of v0.5.0 sends none.
type Notice struct {
	Suspects  []string      `json:"suspects,omitempty"`  // the nodes to steer traffic away from
	PingOften bool          `json:"pingOften,omitempty"` // as in timing.Timings.PingAfter
	Slack     time.Duration `json:"slack,omitempty"`     // as in timing.Timings.Slack
}

// The names of streams.
const (
	// Feed begins with the worker's Subscription. Then the server sends updates, and the worker each revision that its
	// data planes have reached, in eight bytes.
	Feed = "feed"
	// Store is a connection of raftstore's client.
	Store = "store"
	// Addon is followed by an addon's name. The server begins with a *Failure.
	Addon = "addon/"
	// Request is the only one that a server opens. It has one of package peer.
	Request = "request"
)

// Subscription begins a Feed.
type Subscription struct {
	feed.Interest
	Digest   feed.Digest `json:"digest"`
	Revision uint64      `json:"revision"` // that the first update must not be before
}

// Method is a call of a worker's, with its types.
type Method[Args, Result any] byte

// None is the result of a method that has none.
type None struct{}

// The methods. Each may be repeated. The feed is sure to reach a revision that one of them returns.
const (
	Register      Method[heartbeat.Registration, heartbeat.Session] = 1
	Renew         Method[raftstore.LeaseID, time.Duration]          = 2
	SetUp         Method[Session, raftstore.Revision]               = 3
	SetAttributes Method[Session, None]                             = 4
	SetAway       Method[Session, raftstore.LeaseInfo]              = 5
	Remove        Method[Session, None]                             = 6

	Report       Method[Placement, raftstore.Revision] = 10
	Release      Method[Placement, raftstore.Revision] = 11
	Evict        Method[Placement, raftstore.Revision] = 12
	ReportMetric Method[Placement, None]               = 13
	// ExplainWait gives a message also to a pod that is stopping, which Report does not. A server of an earlier version
	// lacks it.
	ExplainWait Method[Placement, raftstore.Revision] = 14
	// Tell is a podevents.Sender. A server of v0.4.0 lacks it.
	Tell Method[[]podevents.Event, bool] = 15

	// Sync waits for the server's replica.
	Sync Method[raftstore.Revision, raftstore.Revision] = 20
	// Settle waits until the nodes that a change concerns know of it.
	Settle Method[feed.Change, None] = 21
	// AddNamespace returns the revision whose update has its services, or 0 if there are none.
	AddNamespace Method[string, raftstore.Revision] = 22
	// StoreWaiting returns the server's raftstore.Stats.Waiting, and needs no majority. A server before v0.4.0 lacks
	// it.
	StoreWaiting Method[None, string] = 23
	// JudgeClock takes the worker's time, and returns the reason for its condition ClockSkew, or "". A server of v0.4.0
	// lacks it.
	JudgeClock Method[time.Time, string] = 24
	// ConfirmMajority returns once the server has reached one. It writes nothing. A server of v0.8.0 lacks it.
	ConfirmMajority Method[None, None] = 25
	// HasController takes the key of one of the worker's pods: see podorigin.HasController. A server of v0.8.0 lacks
	// it.
	HasController Method[string, bool] = 26
)

// Session has the arguments of the methods of heartbeat.Registry.
type Session struct {
	Number     uint64               `json:"number"`
	Attributes state.NodeAttributes `json:"attributes,omitzero"`
}

// Placement has the arguments of the methods of agent.Reports.
type Placement struct {
	Pod    string             `json:"pod"`
	Status workload.PodStatus `json:"status"`         // always with its Placement
	Text   string             `json:"text,omitempty"` // why, or a metric
	Value  float64            `json:"value,omitempty"`
}

type reply[Result any] struct {
	Result  Result   `json:"result"`
	Failure *Failure `json:"failure,omitempty"`
}

// Caller is the Call of a link.
type Caller func(ctx context.Context, request []byte) ([]byte, error)

// Call returns the result. Its error is a *Failure if it is the server's.
func (m Method[Args, Result]) Call(ctx context.Context, call Caller, args Args) (Result, error) {
	var r reply[Result]
	data, err := json.Marshal(args)
	if err == nil {
		data, err = call(ctx, append([]byte{byte(m)}, data...))
	}
	if err == nil {
		err = json.Unmarshal(data, &r)
	}

	if err == nil && r.Failure != nil {
		err = r.Failure
	}

	return r.Result, err
}

// Handlers serve methods for callers of the type C.
type Handlers[C any] map[byte]func(c C, ctx context.Context, args []byte) (any, error)

// Handle adds a handler.
func Handle[C, Args, Result any](
	h Handlers[C], m Method[Args, Result], serve func(C, context.Context, Args) (Result, error),
) {
	h[byte(m)] = func(c C, ctx context.Context, data []byte) (any, error) {
		var args Args
		if err := json.Unmarshal(data, &args); err != nil {
			return nil, fmt.Errorf("cluster: the arguments of method %d: %w", m, err)
		}
		return serve(c, ctx, args)
	}
}

// Answer returns the reply to a request.
func (h Handlers[C]) Answer(ctx context.Context, c C, request []byte) []byte {
	var r reply[any]
	if len(request) == 0 || h[request[0]] == nil {
		r.Failure = Describe(fmt.Errorf("%w: the server does not know the method", raftstore.ErrVersion))
	} else if result, err := h[request[0]](c, ctx, request[1:]); err != nil {
		r.Failure = Describe(err)
	} else {
		r.Result = result
	}

	data, _ := json.Marshal(r) // plain fields
	return data
}

// Send writes a message outside a call.
func Send(w io.Writer, message any) error {
	data, err := json.Marshal(message)
	if err == nil {
		_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(data))), data...))
	}
	return err
}

// Receive reads what Send writes, and nothing that follows it.
func Receive(r io.Reader, message any) error {
	var size uint32
	if err := binary.Read(r, binary.BigEndian, &size); err != nil {
		return err
	} else if size > link.MaxCall {
		return fmt.Errorf("cluster: a message has %d bytes; it must have at most %d", size, link.MaxCall)
	}

	data, err := io.ReadAll(io.LimitReader(r, int64(size)))
	if err != nil {
		return err
	}

	return json.Unmarshal(data, message)
}
