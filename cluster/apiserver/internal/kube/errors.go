package kube

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/wording"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ErrNoRoute is for a path that is not served.
var ErrNoRoute = NewError(http.StatusNotFound, metav1.StatusReasonNotFound,
	"the server could not find the requested resource")

// NewError is for the codes that apimachinery has no function for.
func NewError(code int32, reason metav1.StatusReason, format string, args ...any) error {
	return &apierrors.StatusError{
		ErrStatus: metav1.Status{
			Status:  metav1.StatusFailure,
			Code:    code,
			Reason:  reason,
			Message: fmt.Sprintf(format, args...),
		},
	}
}

// StatusOf returns an error as clients get it.
func StatusOf(err error) metav1.Status {
	var known apierrors.APIStatus
	isFromLibrary := !errors.As(err, &known)
	if isFromLibrary {
		errors.As(explainError(err), &known)
	}

	status := known.Status()
	if isFromLibrary || status.Code >= http.StatusInternalServerError { // the others may quote what a user has written
		rewordStatus(&status)
	}

	status.Kind, status.APIVersion = "Status", "v1"
	return status
}

// rewordStatus leaves the details that the status shares with its error as they are.
func rewordStatus(status *metav1.Status) {
	status.Message = wording.Message(status.Message)
	status.Details = status.Details.DeepCopy()
	for i := 0; status.Details != nil && i < len(status.Details.Causes); i++ {
		cause := &status.Details.Causes[i]
		cause.Message = wording.Message(cause.Message)
	}
}

// explainError asks for no retry: a write whose outcome is unknown may have happened.
func explainError(err error) error {
	switch {
	case IsCompacted(err):
		return apierrors.NewResourceExpired("too old resource version: " + err.Error())
	case errors.Is(err, raftstore.ErrTooLarge), errors.As(err, new(*http.MaxBytesError)):
		return apierrors.NewRequestEntityTooLargeError(err.Error())
	case errors.Is(err, raftstore.ErrQuota), errors.Is(err, raftstore.ErrDiskFull):
		return NewError(http.StatusInsufficientStorage, metav1.StatusReasonInternalError, "%v", err)
	case errors.Is(err, raftstore.ErrConflict):
		return NewError(http.StatusConflict, metav1.StatusReasonConflict, "%v", err)
	case errors.Is(err, raftstore.ErrNotFound):
		return NewError(http.StatusNotFound, metav1.StatusReasonNotFound, "%v", err)
	case errors.Is(err, raftstore.ErrNoLeader) && !errors.Is(err, raftstore.ErrUnknownOutcome):
		return apierrors.NewServiceUnavailable("this server reaches no majority of the cluster's servers")
	case errors.Is(err, raftstore.ErrUnknownOutcome), errors.Is(err, context.DeadlineExceeded):
		return apierrors.NewTimeoutError(err.Error(), 0)
	case errors.Is(err, clusterparts.ErrClosed), errors.Is(err, context.Canceled):
		return apierrors.NewServiceUnavailable(err.Error())
	case errors.As(err, new(*clusterparts.FieldError)):
		return apierrors.NewBadRequest(err.Error())
	case strings.Contains(err.Error(), "\ngoroutine "):
		// A panic with its stack, perhaps of Config.Authenticate for a stranger.
		err = errors.New("a panic; the server's log has it")
	}

	return apierrors.NewInternalError(err)
}

// IsCompacted reports whether the store no longer has the revision that was asked for.
func IsCompacted(err error) bool { return errors.As(err, new(*raftstore.CompactedError)) }

// FieldErrors returns the *clusterparts.FieldErrors that an error wraps or joins.
func FieldErrors(err error) (all field.ErrorList) {
	switch e := err.(type) { //nolint:errorlint // it walks the tree
	case *clusterparts.FieldError:
		detail := wording.Message(e.Reason)
		return field.ErrorList{
			{Type: field.ErrorTypeInvalid, Field: e.Path, BadValue: field.OmitValueType{}, Detail: detail},
		}
	case interface{ Unwrap() error }:
		return FieldErrors(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, inner := range e.Unwrap() {
			all = append(all, FieldErrors(inner)...)
		}
	}

	return all
}

// WriteError answers with a Status.
func WriteError(w http.ResponseWriter, err error) {
	status := StatusOf(err)
	SetRetryAfter(w, status)
	WriteJSON(w, int(status.Code), Encode(status))
}

// SetRetryAfter sets the header Retry-After if the status asks for a pause.
func SetRetryAfter(w http.ResponseWriter, status metav1.Status) {
	if d := status.Details; d != nil && d.RetryAfterSeconds > 0 {
		w.Header().Set("Retry-After", fmt.Sprint(d.RetryAfterSeconds))
	}
}

// WriteJSON answers with it. A client that has gone is nobody's error.
func WriteJSON(w http.ResponseWriter, code int, data []byte) {
	w.Header().Set("Content-Type", cmp.Or(w.Header().Get("Content-Type"), "application/json"))
	w.Header().Set("Content-Length", strconv.Itoa(len(data)))
	w.WriteHeader(code)
	_, _ = w.Write(data)
}
