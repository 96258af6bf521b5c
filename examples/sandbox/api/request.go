package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

const (
	maxJSON   = 1 << 20
	jsonLines = "application/x-ndjson"
)

// A handler that returns nil without an answer gives the status 200 and no body.
type handler func(ctx context.Context, r *request) error

// request is an HTTP request with a valid key. As an io.Writer, it streams the answer.
type request struct {
	*account
	in          *http.Request
	out         http.ResponseWriter
	hasAnswered bool
}

func (s *Service) serve(handle handler) http.HandlerFunc {
	return func(out http.ResponseWriter, in *http.Request) {
		out.Header().Set("Content-Type", "application/octet-stream")

		r := &request{in: in, out: out}
		if err := s.admitAndHandle(r, handle); err != nil {
			s.fail(r, err)
		}
	}
}

func (s *Service) admitAndHandle(r *request, handle handler) error {
	token, isBearer := strings.CutPrefix(r.in.Header.Get("Authorization"), "Bearer ")
	if !isBearer {
		return fmt.Errorf(`%w, as in "Authorization: Bearer KEY"`, errKey)
	}

	return s.handleWithKey(r, token, handle)
}

func (s *Service) handleWithKey(r *request, token string, handle handler) (err error) {
	r.account, err = s.authenticate(r.in.Context(), token)
	if err != nil {
		return err
	}

	done, err := r.admit()
	if err != nil {
		return err
	}
	defer done()

	ctx, stop := r.cutOnRevocation(r.in.Context(), r.out)
	defer stop()

	r.in = r.in.WithContext(ctx)
	err = handle(ctx, r)
	if err != nil && errors.Is(context.Cause(ctx), errKey) {
		return errKey
	}

	return err
}

func (s *Service) fail(r *request, err error) {
	status, message := s.describeError(r.out, r.in, err)

	body := map[string]string{"error": message}
	if refusal, isForState := errors.AsType[*stateError](err); isForState {
		body["state"] = refusal.State
	}

	if !r.hasAnswered {
		_ = r.replyWith(status, body) // the client may have gone
		return
	}

	// It is too late for a status. A broken connection keeps the client from taking a part for the whole.
	if r.out.Header().Get("Content-Type") == jsonLines {
		_ = r.sendLine(body)
	}
	panic(http.ErrAbortHandler)
}

func (r *request) decode(v any) error {
	decoder := json.NewDecoder(http.MaxBytesReader(r.out, r.in.Body, maxJSON))
	decoder.DisallowUnknownFields()

	err := decoder.Decode(v)
	if mismatch, isMismatch := errors.AsType[*json.UnmarshalTypeError](err); isMismatch {
		return invalid(cmp.Or(mismatch.Field, "body"), "cannot take this %.40s", mismatch.Value)
	} else if err != nil {
		return invalid("body", "%v", err)
	}

	if _, err := decoder.Token(); err != io.EOF {
		return invalid("body", "must be one JSON object")
	}

	return nil
}

// decodeIfAny leaves v as it is if the request has no body.
func (r *request) decodeIfAny(v any) error {
	if r.in.ContentLength == 0 {
		return nil
	}
	return r.decode(v)
}

// flag reports whether the query has a parameter without a value, or with one that means true.
func (r *request) flag(name string) bool {
	query := r.in.URL.Query()
	isTrue, _ := strconv.ParseBool(cmp.Or(query.Get(name), "true")) // any other text is false
	return query.Has(name) && isTrue
}

// number returns a parameter of the query.
func (r *request) number(name string, byDefault int64) (int64, error) {
	text := r.in.URL.Query().Get(name)
	if text == "" {
		return byDefault, nil
	}

	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0, invalid(name, "is %.40q; must be a number", text)
	}

	return n, nil
}

func (r *request) reply(v any) error { return r.replyWith(http.StatusOK, v) }

func (r *request) replyWith(status int, v any) error {
	r.hasAnswered = true
	r.out.Header().Set("Content-Type", "application/json")
	r.out.WriteHeader(status)
	return json.NewEncoder(r.out).Encode(v)
}

// sendLine streams one line of JSON.
func (r *request) sendLine(v any) error {
	r.out.Header().Set("Content-Type", jsonLines)
	return json.NewEncoder(r).Encode(v)
}

// Write gives up on a client that has stopped reading.
func (r *request) Write(data []byte) (int, error) {
	r.hasAnswered = true

	controller := http.NewResponseController(r.out)
	if err := controller.SetWriteDeadline(time.Now().Add(patience)); err != nil {
		return 0, err
	}

	n, err := r.out.Write(data)
	if err != nil {
		return n, err
	}
	if err := controller.Flush(); err != nil {
		return n, err
	}

	return n, controller.SetWriteDeadline(time.Time{}) // a command may be silent for long
}
