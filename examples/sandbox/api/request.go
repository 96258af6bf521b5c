package api

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strconv"
	"time"
)

const (
	maxJSON = 1 << 20
	// patience bounds a wait for the cluster, such as for a pod to start.
	patience = 2 * time.Minute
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

		caller, err := s.authenticate(in)
		r := &request{account: caller, in: in, out: out}
		if err == nil {
			err = handle(in.Context(), r)
		}

		if err != nil {
			s.fail(r, err)
		}
	}
}

func (r *request) decode(v any) error {
	decoder := json.NewDecoder(http.MaxBytesReader(r.out, r.in.Body, maxJSON))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(v); err != nil {
		return invalid("body", "%v", err)
	}

	if _, err := decoder.Token(); err != io.EOF {
		return invalid("body", "must be one JSON object")
	}

	return nil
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
