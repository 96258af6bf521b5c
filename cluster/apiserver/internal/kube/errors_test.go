package kube

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestTheTypeOfACauseFollowsItsCode(t *testing.T) {
	for code, want := range map[manifest.Code]field.ErrorType{
		manifest.Invalid:     field.ErrorTypeInvalid,
		manifest.Required:    field.ErrorTypeRequired,
		manifest.Duplicate:   field.ErrorTypeDuplicate,
		manifest.Unsupported: field.ErrorTypeNotSupported,
		manifest.Unknown:     field.ErrorTypeInvalid,
	} {
		var part, whole validation.FieldErrors
		part.AddAs(code, "name", "is %q", "must be one of [")
		whole.AddErrors("spec.", part.Err())

		got := FieldErrors(fmt.Errorf("writing: %w", whole.Err()))
		if len(got) != 1 || got[0].Type != want || got[0].Field != "spec.name" {
			t.Errorf("code %d gives %v, want %v", code, got, want)
		}
	}
}

func TestTheTypeOfAnApplicationsCauseFollowsItsReason(t *testing.T) {
	for reason, want := range map[string]field.ErrorType{
		"is too long":          field.ErrorTypeInvalid,
		"is required with tls": field.ErrorTypeRequired,
		"80 is a duplicate":    field.ErrorTypeDuplicate,
		"must be one of [a b]": field.ErrorTypeNotSupported,
	} {
		if got := FieldErrors(&clusterparts.FieldError{Reason: reason}); got[0].Type != want {
			t.Errorf("%q gives %v, want %v", reason, got, want)
		}
	}
}

func TestOnlyAShedRequestIsToBeRetried(t *testing.T) {
	for _, c := range []struct {
		err        error
		code       int
		retryAfter string
	}{
		{fmt.Errorf("writing: %w", raftstore.ErrOverloaded), http.StatusTooManyRequests, "1"},
		{errors.Join(raftstore.ErrOverloaded, raftstore.ErrUnknownOutcome), http.StatusGatewayTimeout, ""},
		{raftstore.ErrNoLeader, http.StatusServiceUnavailable, ""},
	} {
		response := httptest.NewRecorder()
		WriteError(response, c.err)
		if after := response.Header().Get("Retry-After"); response.Code != c.code || after != c.retryAfter {
			t.Errorf("%v gives %d with Retry-After %q", c.err, response.Code, after)
		}
	}
}
