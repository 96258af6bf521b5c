package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/clusterparts/clusterparts/examples/sandbox/internal/envd"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// e2b serves the protocol that ../E2B.md describes. Requests with a key go to the control API, which calls the core.
// Requests with a sandbox's token go to package envd.
type e2b struct {
	*Service
	domain string
	envd   *envd.Server
	// searching lets one request at a time search for the sandbox of a signed URL.
	searching chan struct{}
	// tokens spares a search the decryption of each Secret. It belongs to the request that is searching.
	tokens map[string]table.Row[string]
}

// withE2B answers E2B's requests, and leaves those below /v1 to next.
func (s *Service) withE2B(ports Ports, next http.Handler) http.Handler {
	e := &e2b{Service: s, domain: ports.Domain, envd: envd.NewServer(s.node), searching: make(chan struct{}, 1)}

	mux := http.NewServeMux()
	for pattern, handle := range e.routes() {
		mux.Handle(pattern, e.serveControl(handle))
	}

	return http.HandlerFunc(func(out http.ResponseWriter, in *http.Request) {
		switch {
		case in.Header.Get(visitIDHeader) != "", in.Header.Get(visitPortHeader) != "", in.URL.Path == "/files":
			if err := e.serveEnvd(out, in); err != nil {
				e.replyError(out, in, forEnvd(err))
			}
		case strings.HasPrefix(in.URL.Path, "/v1/"):
			next.ServeHTTP(out, in)
		default:
			mux.ServeHTTP(out, in)
		}
	})
}

func (e *e2b) routes() map[string]handler {
	const box = "/sandboxes/{id}"

	return map[string]handler{
		"GET /v2/sandboxes":  e.listSandboxes,
		"POST /v2/sandboxes": e.createSandbox,
		"POST /sandboxes":    e.createSandbox, // for older SDKs

		"GET " + box:                  byID(e.showSandbox),
		"DELETE " + box:               byID(e.killSandbox),
		"POST /v2" + box + "/connect": byID(e.connectSandbox),
		"POST " + box + "/connect":    byID(e.connectSandbox), // for older SDKs
		"POST " + box + "/timeout":    byID(e.setTimeout),
		"POST " + box + "/pause":      byID(e.pauseSandbox),
		"PUT " + box + "/network":     byID(e.updateNetwork),
		"GET " + box + "/metrics":     byID(e.showMetrics),

		"POST " + box + "/fork":      byID(e.forkSandbox),
		"POST " + box + "/snapshots": byID(e.createSnapshot),
		"GET /snapshots":             e.listSnapshots,
		"DELETE /templates/{name}":   e.deleteSnapshot,

		"GET /templates/aliases/{name}": e.showTemplate,
		"/":                             refuseRoute,
	}
}

func (e *e2b) serveControl(handle handler) http.HandlerFunc {
	return func(out http.ResponseWriter, in *http.Request) {
		r := &request{in: in, out: out}
		if err := e.handleWithKey(r, in.Header.Get("X-API-Key"), handle); err != nil && !r.hasAnswered {
			e.replyError(out, in, err)
		}
	}
}

// byID gives a handler the caller's sandbox that the path names.
func byID(handle func(context.Context, *request, sandbox) error) handler {
	return func(ctx context.Context, r *request) error {
		box, err := r.findByID(ctx, r.in.PathValue("id"))
		if err != nil {
			return err
		}
		return handle(ctx, r, box)
	}
}

func refuseRoute(_ context.Context, r *request) error {
	return notServed(fmt.Sprintf("%s %.100s", r.in.Method, r.in.URL.Path),
		"this service has only sandboxes and snapshots, and its templates are the operator's pools")
}

func notServed(what, why string) error {
	return &envd.Error{Status: http.StatusNotImplemented, Message: what + " is not served: " + why}
}

func (e *e2b) replyError(out http.ResponseWriter, in *http.Request, err error) {
	e.convertError(out, in, err).Reply(out, in)
}

func (e *e2b) convertError(out http.ResponseWriter, in *http.Request, err error) *envd.Error {
	if converted, isConverted := errors.AsType[*envd.Error](err); isConverted {
		return converted
	}

	status, message := e.describeError(out, in, err)
	if status == http.StatusConflict { // clients would take it for a pause that has succeeded before
		status = http.StatusPreconditionFailed
	}

	return &envd.Error{Status: status, Message: message}
}

// acknowledge answers without content, unless the request has failed.
func (r *request) acknowledge(failure error) error {
	if failure == nil {
		r.out.WriteHeader(http.StatusNoContent)
	}
	return failure
}
