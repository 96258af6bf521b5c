package podexec

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/errorkind"
	"github.com/clusterparts/clusterparts/raftstore"
)

// result is the last frame of an exchange.
type result struct {
	Error  string                   `json:"error,omitempty"`
	Code   int                      `json:"code,omitempty"`
	Reason string                   `json:"reason,omitempty"` // of Code
	Kind   string                   `json:"kind,omitempty"`
	Field  *clusterparts.FieldError `json:"field,omitempty"`

	Answer answer `json:"answer,omitzero"`
}

// errorKinds are the errors that a caller can tell apart. The first that matches counts: the file system's come last,
// since they are also the causes of others.
var errorKinds = errorkind.List{
	{Name: "filesLost", Err: schema.ErrFilesLost},
	{Name: "neverStarted", Err: schema.ErrNeverStarted},
	{Name: "stopped", Err: state.ErrNotRunning},
	{Name: "paused", Err: session.ErrPaused},
	{Name: "limit", Err: session.ErrLimit},
	{Name: "noCommand", Err: session.ErrNoCommand},
	{Name: "commandEnded", Err: session.ErrEnded},
	{Name: "noInput", Err: session.ErrNoInput},
	{Name: "inputFull", Err: session.ErrInputFull},
	{Name: "dropped", Err: session.ErrDropped},
	{Name: "unsupported", Err: errors.ErrUnsupported},
	{Name: "denied", Err: raftstore.ErrDenied},
	{Name: "cluster", Err: raftstore.ErrCluster},
	{Name: "missing", Err: raftstore.ErrNotFound},
	{Name: "version", Err: raftstore.ErrVersion},
	{Name: "invalid", Err: fs.ErrInvalid},
	{Name: "broken", Err: io.ErrUnexpectedEOF},
	{Name: "noFile", Err: fs.ErrNotExist},
	{Name: "exists", Err: fs.ErrExist},
	{Name: "permission", Err: fs.ErrPermission},
}

func describeResult(values answer, err error) result {
	r := result{Answer: values}
	if err == nil {
		return r
	}

	r.Error = cmp.Or(err.Error(), "it has failed")
	r.Kind = errorKinds.NameOf(err)
	r.Field, _ = errors.AsType[*clusterparts.FieldError](err)
	if coded := interface{ ExitCode() int }(nil); errors.As(err, &coded) {
		r.Code = max(coded.ExitCode(), 0)
	}

	if relayed, ok := errors.AsType[*state.ExitError](err); ok {
		r.Reason = relayed.Reason
	} else if explained := interface{ ExitReason() string }(nil); errors.As(err, &explained) {
		r.Reason = explained.ExitReason()
	}

	return r
}

func decodeResult(data []byte) (answer, error) {
	var r result
	if err := json.Unmarshal(data, &r); err != nil {
		return answer{}, fmt.Errorf("cluster: decoding the result: %w", err)
	}

	return r.Answer, r.asError()
}

func (r *result) asError() error {
	switch {
	case r.Error == "":
		return nil
	case r.Code != 0:
		return &state.ExitError{Code: r.Code, Message: r.Error, Reason: r.Reason}
	case r.Field != nil:
		return r.Field
	}

	return errorkind.New(r.Error, errorKinds.Find(r.Kind))
}
