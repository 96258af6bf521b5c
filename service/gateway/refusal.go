package gateway

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
)

// refusal is an answer of the gateway's own. The client gets the status, and only the log gets the reason.
type refusal struct {
	status int
	reason string
}

func (r *refusal) Error() string { return r.reason }

// withCause returns the refusal with more detail in its reason.
func (r *refusal) withCause(err error) *refusal {
	return &refusal{r.status, r.reason + ": " + err.Error()}
}

// statusClientGone is logged for a request whose client left before the answer, as nginx does.
const statusClientGone = 499

var (
	errNotAPath      = &refusal{http.StatusBadRequest, "the target is not a path"}
	errBadMethod     = &refusal{http.StatusBadRequest, "the method is not a token"}
	errBadHost       = &refusal{http.StatusBadRequest, "the host is invalid or ambiguous"}
	errDotSegment    = &refusal{http.StatusBadRequest, "the path has a dot segment or NUL"}
	errAmbiguousPath = &refusal{
		http.StatusBadRequest, "the path leads to different routes, depending on how it is read",
	}
	errBadUpload        = &refusal{http.StatusBadRequest, "reading the request's body"}
	errNoListener       = &refusal{http.StatusNotFound, "no listener for the host"}
	errNoRoute          = &refusal{http.StatusNotFound, "no route"}
	errConnect          = &refusal{http.StatusMethodNotAllowed, "CONNECT is not passed on"}
	errSlowUpload       = &refusal{http.StatusRequestTimeout, "the upload is below Limits.UploadRate"}
	errGRPCDeadline     = &refusal{http.StatusRequestTimeout, "the client's Grpc-Timeout has passed"}
	errRequestTooLarge  = &refusal{http.StatusRequestEntityTooLarge, "the body exceeds MaxRequestBody"}
	errMisdirected      = &refusal{http.StatusMisdirectedRequest, "the connection was made for another listener"}
	errClientGone       = &refusal{statusClientGone, "the client has gone"}
	errNoBackend        = &refusal{http.StatusInternalServerError, "the route has no backend"}
	errPanic            = &refusal{http.StatusInternalServerError, "panic"}
	errBadResponse      = &refusal{http.StatusBadGateway, "invalid response"}
	errResponseTooLarge = &refusal{http.StatusBadGateway, "the response exceeds MaxResponseBody"}
	errNoService        = &refusal{http.StatusServiceUnavailable, "the gateway has not been given the service"}
	errNoPort           = &refusal{
		http.StatusServiceUnavailable, "the service has no such port, or several and the backend names none",
	}
	errNoEndpoint     = &refusal{http.StatusServiceUnavailable, "no usable endpoint"}
	errEndpointsFull  = &refusal{http.StatusServiceUnavailable, "all endpoints are at MaxInFlight"}
	errOverloaded     = &refusal{http.StatusServiceUnavailable, "Limits.Requests or the connection limit is reached"}
	errUnreachable    = &refusal{http.StatusServiceUnavailable, "the connection to the endpoint failed"}
	errShuttingDown   = &refusal{http.StatusServiceUnavailable, "the gateway is closing"}
	errRequestTimeout = &refusal{http.StatusGatewayTimeout, "Timeouts.Request has passed"}
	errBackendTimeout = &refusal{http.StatusGatewayTimeout, "Timeouts.Backend has passed"}
	errIdle           = &refusal{http.StatusGatewayTimeout, "no progress within the idle timeout"}
)

// refusalOfContext returns why the context of a request has ended.
func refusalOfContext(ctx context.Context) *refusal {
	if r, ok := errors.AsType[*refusal](context.Cause(ctx)); ok {
		return r
	}
	return errClientGone
}

// sendRefusal answers with the status and its standard text, or with the matching gRPC status.
func (x *exchange) sendRefusal(r *refusal) {
	x.reason, x.response.refusedWith = r.reason, r.status
	if x.isGRPC {
		h, text := x.out.Header(), http.StatusText(r.status)
		contentType := firstValue(x.request.Header, "Content-Type")
		h["Content-Type"] = []string{contentType}
		h["Grpc-Status"] = []string{grpcCodeOf(r.status)}
		h["Grpc-Message"] = []string{text}
		x.out.WriteHeader(http.StatusOK)
		return
	}

	x.sendStatusText(r.status)
}

func (x *exchange) sendStatusText(status int) {
	h, text := x.out.Header(), http.StatusText(status)
	h["Content-Type"] = []string{"text/plain; charset=utf-8"}
	h["Content-Length"] = []string{strconv.Itoa(len(text) + 1)}
	x.out.WriteHeader(status)
	io.WriteString(x.out, text+"\n") //nolint:errcheck // the client has gone
}
