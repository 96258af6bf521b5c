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
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/retry"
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
	if !errors.As(err, &known) {
		errors.As(explainError(err), &known)
	}

	status := known.Status()
	status.Kind, status.APIVersion = "Status", "v1"
	return status
}

// explainError asks for a retry only after overload: a write whose outcome is unknown may have happened.
func explainError(err error) error {
	text := wording.Error(err)
	switch {
	case IsCompacted(err):
		return apierrors.NewResourceExpired("too old resource version: " + text)
	case errors.Is(err, raftstore.ErrTooLarge), errors.As(err, new(*http.MaxBytesError)):
		return apierrors.NewRequestEntityTooLargeError(text)
	case errors.Is(err, raftstore.ErrQuota), errors.Is(err, raftstore.ErrDiskFull):
		return NewError(http.StatusInsufficientStorage, metav1.StatusReasonInternalError, "%s", text)
	case errors.Is(err, raftstore.ErrConflict):
		return NewError(http.StatusConflict, metav1.StatusReasonConflict, "%s", text)
	case errors.Is(err, raftstore.ErrNotFound):
		return NewError(http.StatusNotFound, metav1.StatusReasonNotFound, "%s", text)
	case errors.Is(err, raftstore.ErrOverloaded) && !errors.Is(err, raftstore.ErrUnknownOutcome):
		return apierrors.NewTooManyRequests("the cluster's store is overloaded; please try again later", 1)
	case errors.Is(err, raftstore.ErrNoLeader) && !errors.Is(err, raftstore.ErrUnknownOutcome):
		return apierrors.NewServiceUnavailable("this server reaches no majority of the cluster's servers")
	case errors.Is(err, raftstore.ErrUnknownOutcome), errors.Is(err, context.DeadlineExceeded):
		return apierrors.NewTimeoutError(text, 0)
	case errors.Is(err, clusterparts.ErrClosed), errors.Is(err, context.Canceled):
		return apierrors.NewServiceUnavailable(text)
	case errors.As(err, new(*clusterparts.FieldError)):
		return apierrors.NewBadRequest(text)
	case errors.As(err, new(*retry.PanicError)):
		// A panic with its stack, perhaps of Config.Authenticate for a stranger.
		text = "a panic; the server's log has it"
	}

	return apierrors.NewInternalError(errors.New(text))
}

// IsCompacted reports whether the store no longer has the revision that was asked for.
func IsCompacted(err error) bool { return errors.As(err, new(*raftstore.CompactedError)) }

// FieldErrors returns the *clusterparts.FieldErrors that an error wraps or joins.
func FieldErrors(err error) (all field.ErrorList) {
	switch e := err.(type) { //nolint:errorlint // it walks the tree
	case *clusterparts.FieldError:
		return field.ErrorList{newCause(guessCauseType(e.Reason), e)}
	case manifest.Joined:
		for i, inner := range e.Unwrap() {
			if fault, isField := errors.AsType[*clusterparts.FieldError](inner); isField {
				causeType := cmp.Or(causeTypes[e.Faults()[i].Code], field.ErrorTypeInvalid)
				all = append(all, newCause(causeType, fault))
			}
		}
	case interface{ Unwrap() error }:
		return FieldErrors(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, inner := range e.Unwrap() {
			found := FieldErrors(inner)
			if found == nil && len(all) == 1 { // a pool's error follows the field that it is about
				all[0].Detail = cmp.Or(wording.Allocation(inner), all[0].Detail)
			}
			all = append(all, found...)
		}
	}

	return all
}

var causeTypes = map[manifest.Code]field.ErrorType{
	manifest.Required:    field.ErrorTypeRequired,
	manifest.Duplicate:   field.ErrorTypeDuplicate,
	manifest.Unsupported: field.ErrorTypeNotSupported,
}

// guessCauseType is for the errors of an application's own validation, which has no way to give a code.
func guessCauseType(reason string) field.ErrorType {
	switch {
	case strings.HasPrefix(reason, "is required"):
		return field.ErrorTypeRequired
	case strings.HasSuffix(reason, "is a duplicate"):
		return field.ErrorTypeDuplicate
	case strings.Contains(reason, "must be one of ["):
		return field.ErrorTypeNotSupported
	}
	return field.ErrorTypeInvalid
}

func newCause(causeType field.ErrorType, fault *clusterparts.FieldError) *field.Error {
	return &field.Error{Type: causeType, Field: fault.Path, BadValue: field.OmitValueType{}, Detail: fault.Reason}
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
