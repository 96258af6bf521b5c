package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

var (
	errKey    = errors.New("the request needs a valid key")
	errRate   = errors.New("too many requests")
	errQuota  = errors.New("the quota is used up")
	errLate   = errors.New("gave up waiting")
	errInUse  = errors.New("the name is in use")
	errMethod = errors.New("the route lacks that method")
)

// missingError says that the caller has no such thing.
type missingError struct {
	kind, name string
	fate       string // what has become of the thing, if that is known
}

func (e *missingError) Error() string {
	return fmt.Sprintf("%s %.64s %s", e.kind, e.name, cmp.Or(e.fate, "does not exist"))
}

func (e *missingError) Unwrap() error { return raftstore.ErrNotFound }

// orMissing replaces the store's error for a missing row, and returns any other error as it is.
func orMissing(err error, kind, name string) error {
	if errors.Is(err, raftstore.ErrNotFound) {
		return &missingError{kind: kind, name: name}
	}
	return err
}

func ignoreNotFound(err error) error {
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	return err
}

var statuses = []struct {
	err    error
	status int
}{
	{errKey, http.StatusUnauthorized},
	{errQuota, http.StatusTooManyRequests},
	{errRate, http.StatusTooManyRequests},
	{errLate, http.StatusGatewayTimeout},
	{errMethod, http.StatusMethodNotAllowed},
	{errInUse, http.StatusConflict},
	{raftstore.ErrNotFound, http.StatusNotFound},
	{raftstore.ErrConflict, http.StatusConflict},
	{state.ErrNotRunning, http.StatusConflict},
	{session.ErrPaused, http.StatusConflict},
	{session.ErrEnded, http.StatusConflict},
	{session.ErrNoInput, http.StatusConflict},
	{session.ErrInputFull, http.StatusConflict},
	{session.ErrNoCommand, http.StatusNotFound},
	{session.ErrDropped, http.StatusGone},
	{session.ErrLimit, http.StatusRequestEntityTooLarge},
	{fs.ErrNotExist, http.StatusNotFound},
	{fs.ErrExist, http.StatusConflict},
	{fs.ErrPermission, http.StatusForbidden},
	{fs.ErrInvalid, http.StatusBadRequest},
	{errors.ErrUnsupported, http.StatusNotImplemented},
	{raftstore.ErrVersion, http.StatusNotImplemented},
	{context.DeadlineExceeded, http.StatusGatewayTimeout},
}

func invalid(field, format string, args ...any) error {
	return &clusterparts.FieldError{Object: "request", Path: field, Reason: fmt.Sprintf(format, args...)}
}

func statusOf(err error) int {
	if errors.As(err, new(*clusterparts.FieldError)) || errors.As(err, new(*state.ExitError)) {
		return http.StatusBadRequest
	}

	for _, known := range statuses {
		if errors.Is(err, known.err) {
			return known.status
		}
	}

	if refusal, isForState := errors.AsType[*stateError](err); isForState && refusal.State != stateUnreachable {
		return http.StatusConflict
	}

	return http.StatusServiceUnavailable
}

// describeError returns the status and the words for a client, and sets the headers that go with them. The cluster's
// own errors may name its addresses and the keys of its store, so only the log gets their text.
func (s *Service) describeError(out http.ResponseWriter, in *http.Request, err error) (status int, message string) {
	if errors.Is(err, errRate) {
		out.Header().Set("Retry-After", "1")
	}

	status = statusOf(err)
	switch {
	case errors.As(err, new(*stateError)), errors.As(err, new(*missingError)):
		return status, err.Error()
	case errors.Is(err, raftstore.ErrConflict), errors.Is(err, raftstore.ErrNotFound):
		message = "another request has come between"
	case errors.Is(err, workload.ErrRejoining):
		message = "the cluster has been restored, and a node that may have newer files of the sandbox is not back yet"
	case status == http.StatusServiceUnavailable, status == http.StatusGatewayTimeout:
		message = "the cluster could not finish the request, which may have taken effect"
	default:
		return status, err.Error()
	}

	if in.Context().Err() == nil {
		s.log.Warn("a request has failed", "method", in.Method, "path", in.URL.Path, "error", err)
	}

	return status, message
}
