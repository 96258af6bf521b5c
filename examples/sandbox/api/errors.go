package api

import (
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
	errKey   = errors.New(`the request needs a valid key, as in "Authorization: Bearer KEY"`)
	errQuota = errors.New("the quota is used up")
	errInUse = errors.New("the name is in use")
)

var statuses = []struct {
	err    error
	status int
}{
	{errKey, http.StatusUnauthorized},
	{errQuota, http.StatusTooManyRequests},
	{errInUse, http.StatusConflict},
	{raftstore.ErrNotFound, http.StatusNotFound},
	{raftstore.ErrConflict, http.StatusConflict},
	{state.ErrNotRunning, http.StatusConflict},
	{session.ErrPaused, http.StatusConflict},
	{session.ErrNoCommand, http.StatusNotFound},
	{session.ErrDropped, http.StatusGone},
	{session.ErrLimit, http.StatusRequestEntityTooLarge},
	{fs.ErrNotExist, http.StatusNotFound},
	{fs.ErrExist, http.StatusConflict},
	{fs.ErrPermission, http.StatusForbidden},
	{fs.ErrInvalid, http.StatusBadRequest},
	{errors.ErrUnsupported, http.StatusNotImplemented},
	{context.DeadlineExceeded, http.StatusGatewayTimeout},
}

func invalid(field, format string, args ...any) error {
	return &clusterparts.FieldError{Object: "request", Path: field, Reason: fmt.Sprintf(format, args...)}
}

func statusOf(err error) int {
	switch {
	case errors.As(err, new(*clusterparts.FieldError)), errors.As(err, new(*state.ExitError)):
		return http.StatusBadRequest
	case errors.As(err, new(*workload.PodEndedError)):
		return http.StatusConflict
	}

	for _, known := range statuses {
		if errors.Is(err, known.err) {
			return known.status
		}
	}

	return http.StatusServiceUnavailable
}

func (s *Service) fail(r *request, err error) {
	status, message := statusOf(err), err.Error()
	if status == http.StatusServiceUnavailable && r.in.Context().Err() == nil {
		s.log.Warn("a request has failed", "method", r.in.Method, "path", r.in.URL.Path, "error", err)
	}
	if status == http.StatusServiceUnavailable { // the error may name the cluster's addresses
		message = "the cluster could not finish the request, which may have taken effect"
	}

	// It is too late for a status. A broken connection keeps the client from taking a part for the whole.
	if r.hasAnswered {
		panic(http.ErrAbortHandler)
	}

	_ = r.replyWith(status, map[string]string{"error": message}) // the client may have gone
}
