package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"strconv"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// explanationJSON is gateway.Explanation with the names that the tools use in JSON.
type explanationJSON struct {
	Listener string         `json:"listener,omitempty"`
	Route    string         `json:"route,omitempty"`
	Backends []string       `json:"backends,omitempty"`
	Target   string         `json:"target,omitempty"`
	Checks   []string       `json:"checks,omitempty"`
	Status   int            `json:"status,omitempty"`
	Reason   string         `json:"reason,omitempty"`
	Others   []mismatchJSON `json:"others"`
}

type mismatchJSON struct {
	Route  string `json:"route"`
	Reason string `json:"reason"`
}

// explainRequest also prints the problems of the manifests, since one of them may be why a route is missing.
func explainRequest(ctx context.Context, in *input, opt options, stdout io.Writer) error {
	translation, r, err := in.translateManifests(ctx, opt)
	if err != nil {
		return err
	}

	for _, p := range r.listProblems() {
		in.Say("%s", p)
	}

	if len(translation.Spec.Listeners) == 0 {
		return errNothingToServe
	}

	routes, err := gateway.NewRoutes(translation.Spec)
	if err != nil {
		return err
	}

	// Routes know listeners by the ports in the manifests, and the URL may have one that -port has put in their place.
	if u := opt.request.URL; u.Port() != "" {
		for _, l := range translation.Spec.Listeners {
			if _, port, _ := net.SplitHostPort(l.Addr); port == u.Port() && l.PublicPort != 0 {
				u.Host = net.JoinHostPort(u.Hostname(), strconv.Itoa(int(l.PublicPort)))
				break
			}
		}
	}

	e := routes.Explain(opt.request)
	if opt.json {
		out := explanationJSON{
			Listener: e.Listener,
			Route:    e.Route,
			Backends: e.Backends,
			Target:   e.Target,
			Checks:   e.Checks,
			Status:   e.Status,
			Reason:   e.Reason,
			Others:   []mismatchJSON{},
		}

		for _, other := range e.Others {
			out.Others = append(out.Others, mismatchJSON(other))
		}

		err = json.NewEncoder(stdout).Encode(out)
	} else {
		_, err = fmt.Fprintln(stdout, e)
	}

	if err == nil && e.Route == "" {
		return errAnswerIsNo
	}

	return err
}
