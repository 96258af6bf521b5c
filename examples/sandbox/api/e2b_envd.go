package api

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strings"

	"github.com/clusterparts/clusterparts/examples/sandbox/internal/envd"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

var errAccess = &envd.Error{
	Status:  http.StatusUnauthorized,
	Message: "the request needs the access token of a sandbox that exists, or a signature that is made with it",
}

// serveEnvd passes a request for processes or files on, or returns why it does not.
func (e *e2b) serveEnvd(out http.ResponseWriter, in *http.Request) error {
	box, err := e.authorize(in)
	if err != nil {
		return err
	}

	done, err := box.owner.admit()
	if err != nil {
		return err
	}
	defer done()

	// The question whether a sandbox runs must not wake it.
	asksHealth := in.URL.Path == "/health"
	if !asksHealth && box.Spec.Visits.WakeFor > 0 && box.state() != stateRunning {
		box, err = box.wakeForVisitor(in.Context())
		if err != nil {
			return err
		}
	}

	err = box.require(statesForEnvd(in)...)
	if err != nil && asksHealth && box.state() != stateUnreachable {
		return &envd.Error{Status: envd.StatusGone, Message: err.Error()}
	}
	if err != nil {
		return err
	}

	env := map[string]string{"E2B_SANDBOX": "true", "E2B_SANDBOX_ID": box.ID, "E2B_TEMPLATE_ID": box.Pool}
	maps.Copy(env, box.Spec.Env)

	target := envd.Sandbox{ID: box.ID, PodKey: box.PodKey, Env: env, Disk: box.diskLimit()}
	target.Explain = func(ctx context.Context, err error) error { return forEnvd(box.explain(ctx, err)) }

	e.envd.Serve(out, in, target)
	return nil
}

// statesForEnvd lets a client rescue the files of a sandbox that has ended, and free its disk.
func statesForEnvd(in *http.Request) []string {
	switch strings.Replace(in.Method+" "+in.URL.Path, "POST /filesystem.Filesystem/", "", 1) {
	case "GET /files", "Stat", "ListDir", "Remove", "RemoveWatcher":
		return withFiles
	}
	return []string{stateRunning}
}

// forEnvd converts the errors that say what has become of a sandbox.
func forEnvd(err error) error {
	refusal, isForState := errors.AsType[*stateError](err)
	switch {
	case errors.As(err, new(*missingError)), errors.Is(err, errKey):
		return &envd.Error{Status: envd.StatusGone, Message: err.Error()}
	case isForState && refusal.State == stateUnreachable:
		return &envd.Error{Status: http.StatusServiceUnavailable, Message: err.Error()}
	case isForState:
		return &envd.Error{Status: envd.StatusStopped, Message: err.Error() + "; connect makes it run"}
	}

	return err
}

// authorize returns the sandbox whose token or signature a request has. No option of a sandbox waives that.
func (e *e2b) authorize(in *http.Request) (box sandbox, err error) {
	ctx, id := in.Context(), in.Header.Get(visitIDHeader)

	var signature envd.Signature
	if envd.IsSigned(in) {
		signature, err = envd.ParseSignature(in)
		if err == nil && id == "" {
			id, err = e.findSigner(ctx, signature)
		}
		if err != nil {
			return sandbox{}, err
		}
	}
	if id == "" {
		return sandbox{}, errAccess
	}

	box, err = e.locate(ctx, id)
	if err != nil {
		return sandbox{}, err
	}
	if !box.hasToken(in.Header.Get("X-Access-Token")) && !signature.IsMadeWith(box.Token) {
		return sandbox{}, errAccess
	}

	return box, nil
}

// findSigner tries the tokens of all sandboxes, since a URL below E2B_SANDBOX_URL names no sandbox. Anybody can ask
// for that work, so it gets one core at most.
func (e *e2b) findSigner(ctx context.Context, signature envd.Signature) (id string, _ error) {
	select {
	case e.searching <- struct{}{}:
		defer func() { <-e.searching }()
	case <-ctx.Done():
		return "", ctx.Err()
	}

	for row, err := range table.New[record](e.node.Store, sandboxPrefix).All(ctx) {
		if err != nil {
			return "", fmt.Errorf("reading the sandboxes: %w", err)
		}
		if signature.IsMadeWith(row.Value.Token) {
			return row.Value.ID, nil
		}
	}

	return "", errAccess
}
