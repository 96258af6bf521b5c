package podexec

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// result is the last frame of an exchange.
type result struct {
	Error string                   `json:"error,omitempty"`
	Code  int                      `json:"code,omitempty"`
	Kind  string                   `json:"kind,omitempty"`
	Field *clusterparts.FieldError `json:"field,omitempty"`

	Answer answer `json:"answer,omitzero"`
}

// errorKinds are the errors that a caller can tell apart. The first that matches counts: the file system's come last,
// since they are also the causes of others.
var errorKinds = []struct {
	name string
	err  error
}{
	{"stopped", state.ErrNotRunning},
	{"paused", session.ErrPaused},
	{"limit", session.ErrLimit},
	{"noCommand", session.ErrNoCommand},
	{"dropped", session.ErrDropped},
	{"unsupported", errors.ErrUnsupported},
	{"denied", raftstore.ErrDenied},
	{"cluster", raftstore.ErrCluster},
	{"missing", raftstore.ErrNotFound},
	{"version", raftstore.ErrVersion},
	{"invalid", fs.ErrInvalid},
	{"broken", io.ErrUnexpectedEOF},
	{"noFile", fs.ErrNotExist},
	{"exists", fs.ErrExist},
	{"permission", fs.ErrPermission},
}

func describeResult(values answer, err error) result {
	r := result{Answer: values}
	if err == nil {
		return r
	}

	r.Error = cmp.Or(err.Error(), "it has failed")
	r.Field, _ = errors.AsType[*clusterparts.FieldError](err)
	if coded := interface{ ExitCode() int }(nil); errors.As(err, &coded) {
		r.Code = max(coded.ExitCode(), 0)
	}

	for _, kind := range errorKinds {
		if errors.Is(err, kind.err) {
			r.Kind = kind.name
			break
		}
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
		return &state.ExitError{Code: r.Code, Message: r.Error}
	case r.Field != nil:
		return r.Field
	}

	for _, kind := range errorKinds {
		if kind.name == r.Kind {
			return fmt.Errorf("%s%.0w", r.Error, kind.err) // only for errors.Is
		}
	}

	return errors.New(r.Error)
}
