package envd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"strings"

	"connectrpc.com/connect"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Error is an answer of E2B's APIs. Its message is meant for the client.
type Error struct {
	Status  int    `json:"code"` // of HTTP
	Message string `json:"message"`
}

// The statuses for a sandbox that does not run. Clients replace the message of StatusGone with a guess of their own,
// so a sandbox that still exists gets StatusStopped.
const (
	StatusGone    = http.StatusBadGateway
	StatusStopped = http.StatusPreconditionFailed
)

func (e *Error) Error() string { return e.Message }

func errorf(status int, format string, args ...any) *Error {
	return &Error{Status: status, Message: fmt.Sprintf(format, args...)}
}

func invalid(field, format string, args ...any) *Error {
	return errorf(http.StatusBadRequest, "%s: %s", field, fmt.Sprintf(format, args...))
}

// Reply answers a request with the error, in the request's protocol.
func (e *Error) Reply(w http.ResponseWriter, r *http.Request) {
	if strings.HasPrefix(r.URL.Path, "/process.") || strings.HasPrefix(r.URL.Path, "/filesystem.") {
		_ = connect.NewErrorWriter().Write(w, r, e.forConnect()) // the client may have gone
		return
	}

	writeJSON(w, e.Status, e)
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // the client may have gone
}

// Clients take "unavailable" for the end of the sandbox, and "resource exhausted" for the limit on their rate.
var connectCodes = map[int]connect.Code{
	http.StatusBadRequest:          connect.CodeInvalidArgument,
	http.StatusUnauthorized:        connect.CodeUnauthenticated,
	http.StatusForbidden:           connect.CodePermissionDenied,
	http.StatusNotFound:            connect.CodeNotFound,
	http.StatusConflict:            connect.CodeAlreadyExists,
	http.StatusGone:                connect.CodeDataLoss,
	http.StatusTooManyRequests:     connect.CodeResourceExhausted,
	http.StatusNotImplemented:      connect.CodeUnimplemented,
	http.StatusServiceUnavailable:  connect.CodeAborted,
	http.StatusGatewayTimeout:      connect.CodeDeadlineExceeded,
	http.StatusInsufficientStorage: connect.CodeOutOfRange,
	StatusGone:                     connect.CodeUnavailable,
	StatusStopped:                  connect.CodeFailedPrecondition,
}

func (e *Error) forConnect() error {
	return connect.NewError(cmp.Or(connectCodes[e.Status], connect.CodeInternal), e)
}

var statuses = []struct {
	err    error
	status int
}{
	{fs.ErrNotExist, http.StatusNotFound},
	{fs.ErrExist, http.StatusConflict},
	{fs.ErrPermission, http.StatusForbidden},
	{fs.ErrInvalid, http.StatusBadRequest},
	{session.ErrNoCommand, http.StatusNotFound},
	{session.ErrEnded, http.StatusNotFound},
	{session.ErrNoInput, http.StatusBadRequest},
	{session.ErrInputFull, http.StatusInsufficientStorage},
	{session.ErrLimit, http.StatusInsufficientStorage},
	{session.ErrDropped, http.StatusGone},
	{session.ErrPaused, StatusStopped},
	{errors.ErrUnsupported, http.StatusNotImplemented},
	{raftstore.ErrVersion, http.StatusNotImplemented},
}

// describeError returns what a client may learn of an error.
func (t target) describeError(ctx context.Context, err error) *Error {
	if ctx.Err() != nil {
		return errorf(http.StatusGatewayTimeout, "the request's time is over")
	}

	if !errors.As(err, new(*Error)) {
		err = t.Explain(ctx, err)
	}
	if described, isDescribed := errors.AsType[*Error](err); isDescribed {
		return described
	}

	for _, known := range statuses {
		if errors.Is(err, known.err) {
			return errorf(known.status, "%v", err)
		}
	}

	switch {
	case errors.As(err, new(*clusterparts.FieldError)), errors.As(err, new(*state.ExitError)):
		return errorf(http.StatusBadRequest, "%v", err)
	case errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, state.ErrNotRunning):
		return errorf(http.StatusServiceUnavailable,
			"the sandbox's node does not answer; the request may have taken effect")
	}

	// The error may name the cluster's addresses.
	t.node.Config().Logger.Warn("a request has failed", "pod", t.PodKey, "error", err)
	return errorf(http.StatusServiceUnavailable, "the cluster could not finish the request, which may have taken effect")
}
