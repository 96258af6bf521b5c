package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// A visitor is a client of a port in a sandbox, and has no key. The gateways lead visitors straight to the ports that
// /v1 has exposed. The service gets all others, and those whom a gateway could not serve.

const (
	visitIDHeader    = "E2b-Sandbox-Id"
	visitPortHeader  = "E2b-Sandbox-Port"
	visitTokenHeader = "E2b-Traffic-Access-Token"

	// daemonPort is where E2B's clients ask for commands and files. The service answers there itself.
	daemonPort = 49983
	// v1IDLength is the length of a randomName. The IDs from E2B's API are longer, so a visitor gets the right
	// answer even when the sandbox is gone.
	v1IDLength = 26
)

// visits says how a sandbox receives visitors. The other fields count only with AllPorts.
type visits struct {
	AllPorts bool     `json:"allPorts,omitempty"` // no port needs a call that exposes it
	Token    string   `json:"token,omitempty"`    // that visitors need
	Host     string   `json:"host,omitempty"`     // replaces the visitor's Host, and may have ${PORT}
	HTTPS    []uint16 `json:"https,omitempty"`    // the ports that speak TLS
	WakeFor  int64    `json:"wakeFor,omitempty"`  // the TTL with which a visitor wakes it; 0: none does
}

func (v visits) check() error {
	host := v.hostFor(65535)
	if parsed, err := url.Parse("//" + host); err != nil || parsed.Host != host || len(host) > 255 {
		return invalid("maskRequestHost", "is %.80q; must be a host, such as localhost:${PORT}", v.Host)
	}
	if len(v.HTTPS) > maxListed || slices.Contains(v.HTTPS, 0) || slices.Contains(v.HTTPS, daemonPort) {
		return invalid("httpsPorts", "must be at most %d ports, without 0 and %d", maxListed, daemonPort)
	}

	return nil
}

func (v visits) hostFor(port uint16) string {
	return strings.ReplaceAll(v.Host, "${PORT}", strconv.Itoa(int(port)))
}

// visit is one request of a visitor.
type visit struct {
	*Service
	out      http.ResponseWriter
	in       *http.Request
	id       string
	port     uint16 // 0 if it is invalid
	byHeader bool   // the request is in the API's origin
	hasWoken bool
}

// withVisitors serves the requests for a sandbox's port, and passes on the rest. The host name decides first, so no
// header or path leads from a sandbox's origin to the API, or to another sandbox.
func (s *Service) withVisitors(ports Ports, rest http.Handler) http.Handler {
	return http.HandlerFunc(func(out http.ResponseWriter, in *http.Request) {
		id, port, byHost := ports.parseHost(in.Host)
		if !byHost {
			id, port = in.Header.Get(visitIDHeader), in.Header.Get(visitPortHeader)
		}

		v := &visit{Service: s, out: out, in: in, id: id, port: parsePort(port), byHeader: !byHost}
		switch {
		case port == "":
			rest.ServeHTTP(out, in)
		case v.port == daemonPort:
			in.Header.Set(visitIDHeader, id)
			in.Header.Set(visitPortHeader, strconv.Itoa(daemonPort))
			rest.ServeHTTP(out, in)
		default:
			if err := v.serve(in.Context()); err != nil {
				v.fail(err)
			}
		}
	})
}

func (v *visit) serve(ctx context.Context) error {
	if v.port == 0 {
		return errPort
	}

	box, err := v.locate(ctx, v.id)
	if err != nil {
		return err
	}

	rules := box.Spec.Visits
	if !rules.AllPorts {
		return v.explainGateway(box)
	}

	if rules.Token != "" && !isSameToken(v.in.Header.Get(visitTokenHeader), rules.Token) {
		return &visitError{http.StatusForbidden, "The sandbox needs its token in the header " + visitTokenHeader}
	}

	ctx, stop := box.owner.cutOnRevocation(ctx, v.out)
	defer stop()

	if rules.WakeFor > 0 && box.state() != stateRunning {
		v.hasWoken = true
		box, err = box.wake(ctx, rules.WakeFor)
		if err != nil {
			return err
		}
	}

	if err := box.require(stateRunning); err != nil {
		return err
	}

	return v.forward(ctx, box)
}

// explainGateway says why no gateway has led the visitor to a port of a sandbox from /v1.
func (v *visit) explainGateway(box sandbox) error {
	wasExposed := slices.Contains(box.Ports, v.port)
	hasFailed := v.in.Header.Get("X-Code") != "" // a gateway asks for an error page

	switch {
	case wasExposed && box.state() != stateRunning:
		return &stateError{box.status()}
	case wasExposed && (hasFailed || !box.pod.Status.Ready):
		return v.noAnswer()
	}

	return &visitError{http.StatusNotFound, fmt.Sprintf("Port %d of the sandbox is not exposed here", v.port)}
}

// visitError has words for a visitor.
type visitError struct {
	status  int
	message string
}

func (e *visitError) Error() string { return e.message }

func (v *visit) noAnswer() error {
	return &visitError{http.StatusBadGateway, fmt.Sprintf("Nothing answers on port %d of the sandbox", v.port)}
}

// fail answers in the form that E2B's clients know.
func (v *visit) fail(err error) {
	status, message := v.describe(err)

	v.out.Header().Set("Content-Type", "application/json")
	v.out.Header().Set("Cache-Control", "no-store")
	v.out.WriteHeader(status)

	answer := map[string]any{"code": status, "message": message, "sandboxId": v.id, "port": v.port}
	_ = json.NewEncoder(v.out).Encode(answer) // the visitor may have gone
}

// describe tells a stranger neither the sandbox's name nor the messages of its node.
func (v *visit) describe(err error) (status int, message string) {
	if refusal, isWorded := errors.AsType[*visitError](err); isWorded {
		return refusal.status, refusal.message
	}

	if refusal, isForState := errors.AsType[*stateError](err); isForState {
		if refusal.State == stateEnded {
			return http.StatusBadGateway, "The sandbox has ended: " + cmp.Or(refusal.Reason, "Error")
		}
		return http.StatusBadGateway, "The sandbox is " + refusal.State
	}

	const notFound = "The sandbox was not found"
	switch isMissing := errors.As(err, new(*missingError)); {
	case isMissing && len(v.id) == v1IDLength:
		return http.StatusNotFound, notFound
	case isMissing:
		return http.StatusBadGateway, notFound
	}

	return v.describeError(v.out, v.in, err)
}
