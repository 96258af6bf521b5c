package workerapi

import (
	"context"
	"errors"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ErrUnavailable means that a server cannot serve a call at present. Another one may.
var ErrUnavailable = errors.New("cluster: the server is not available")

// Failure is a server's error on its way to a worker.
type Failure struct {
	Text  string                   `json:"text"`
	Kind  string                   `json:"kind,omitempty"`
	Field *clusterparts.FieldError `json:"field,omitempty"`
}

// kinds are the errors that a worker can tell apart, the most telling first. It gets the first error of each.
var kinds = []struct {
	name string
	errs []error
}{
	{"unavailable", []error{
		ErrUnavailable, clusterparts.ErrClosed, context.Canceled, context.DeadlineExceeded, feed.ErrEnded,
		raftstore.ErrNoLeader, raftstore.ErrUnknownOutcome, raftstore.ErrStorage,
	}},
	{"revoked", []error{trust.ErrRevoked}},
	{"unknown", []error{trust.ErrUnknown}},
	{"cloned", []error{trust.ErrCloned}},
	{"denied", []error{raftstore.ErrDenied}},
	{"moved", []error{workload.ErrMoved}},
	{"missing", []error{raftstore.ErrNotFound}},
	{"conflict", []error{raftstore.ErrConflict}},
	{"lease", []error{raftstore.ErrNoLease}},
	{"removed", []error{raftstore.ErrRemoved}},
	{"version", []error{raftstore.ErrVersion}},
}

// Describe returns nil for nil.
func Describe(err error) *Failure {
	if err == nil {
		return nil
	}

	f := &Failure{Text: events.Shorten(err.Error())}
	if fault, ok := errors.AsType[*clusterparts.FieldError](err); ok {
		f.Field = &clusterparts.FieldError{
			Object: events.Shorten(fault.Object),
			Path:   events.Shorten(fault.Path),
			Reason: events.Shorten(fault.Reason),
		}
	}

	for _, kind := range slices.Backward(kinds) {
		if slices.ContainsFunc(kind.errs, func(known error) bool { return errors.Is(err, known) }) {
			f.Kind = kind.name
		}
	}

	return f
}

func (f *Failure) Error() string { return f.Text }

func (f *Failure) Unwrap() error {
	for _, kind := range kinds {
		if kind.name == f.Kind {
			return kind.errs[0]
		}
	}
	if f.Field != nil {
		return f.Field
	}
	return nil
}
