package api

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/examples/sandbox/internal/envd"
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

	ctx, stop := box.owner.cutOnRevocation(in.Context(), out)
	defer stop()

	// The question whether a sandbox runs must not wake it. One that has ended may need a removal before it can start.
	asksHealth, states := in.URL.Path == "/health", statesForEnvd(in)
	isRescue := box.state() == stateEnded && slices.Contains(states, stateEnded)
	if ttl := box.Spec.Visits.WakeFor; ttl > 0 && box.state() != stateRunning && !asksHealth && !isRescue {
		box, err = box.wake(ctx, ttl)
		if err != nil {
			return err
		}
	}

	err = box.require(states...)
	if err != nil && asksHealth && box.state() != stateUnreachable {
		return &envd.Error{Status: envd.StatusGone, Message: err.Error()}
	}
	if err != nil {
		return err
	}

	env := map[string]string{"E2B_SANDBOX": "true", "E2B_SANDBOX_ID": box.ID, "E2B_TEMPLATE_ID": box.Pool}
	maps.Copy(env, box.Spec.Env)

	target := envd.Sandbox{ID: box.ID, PodKey: box.PodKey, Env: env, Disk: box.diskLimit(), MaxRead: box.readLimit()}
	target.Explain = func(ctx context.Context, err error) error { return forEnvd(box.explain(ctx, err)) }

	e.envd.Serve(out, in.WithContext(ctx), target)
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
		return &envd.Error{Status: envd.StatusStopped, Message: err.Error() + "; " + adviseOn(refusal.Status)}
	}

	return err
}

func adviseOn(stopped Status) string {
	switch stopped.Reason {
	case reasonFilesLost:
		return "kill it, and create another"
	case "Evicted":
		return "if its disk is full, remove files; then connect makes it run"
	}

	return "connect makes it run"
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
	if !isSameToken(in.Header.Get("X-Access-Token"), box.Token) && !signature.IsMadeWith(box.Token) {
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

	for row, err := range e.locations.All(ctx) {
		if err != nil {
			return "", fmt.Errorf("reading the sandboxes: %w", err)
		}
		if signature.IsMadeWith(row.Value.Token) {
			return row.Key, nil
		}
	}

	// The Secrets come second, so that a sandbox that is sealed meanwhile is not missed.
	tokens, err := e.readSealedTokens(ctx, e.tokens)
	if err != nil {
		return "", fmt.Errorf("reading the tokens of the sandboxes: %w", err)
	}

	e.tokens = tokens
	for id, token := range tokens {
		if signature.IsMadeWith(token.Value) {
			return id, nil
		}
	}

	return "", errAccess
}
