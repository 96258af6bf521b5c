package api

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore"
)

// e2bTimeout is the default life of a sandbox, in seconds.
const e2bTimeout = 300

// e2bOptions is what a client may say about a new sandbox. Any other field is refused.
type e2bOptions struct {
	Template string            `json:"templateID"`
	Timeout  int64             `json:"timeout"`
	Metadata map[string]string `json:"metadata"`
	Env      map[string]string `json:"envVars"`

	Internet bool       `json:"allow_internet_access"`
	Network  e2bNetwork `json:"network"`

	AutoPause       bool `json:"autoPause"`
	AutoPauseMemory bool `json:"autoPauseMemory"` // some SDKs send true unasked; only the files are saved
	AutoResume      struct {
		Enabled bool `json:"enabled"`
	} `json:"autoResume"`

	Secure  bool           `json:"secure"` // each sandbox has a token, and clients send the token that they get
	MCP     any            `json:"mcp"`    // the client itself starts the gateway, or fails if the image has none
	IAM     map[string]any `json:"iam"`
	Volumes []any          `json:"volumeMounts"`
}

func (o e2bOptions) check() error {
	switch {
	case len(o.Volumes) > 0:
		return notServed("volumeMounts", "this service has no volumes")
	case len(o.IAM) > 0:
		return notServed("iam", "this service issues no identities")
	case o.AutoResume.Enabled && !o.AutoPause: // a visitor would wake a paused sandbox, which would then be deleted
		return invalid("autoResume", "needs autoPause")
	}

	return nil
}

func (e *e2b) createSandbox(ctx context.Context, r *request) error {
	opts := e2bOptions{Timeout: e2bTimeout, Internet: true, Network: e2bNetwork{Public: true}}
	if err := r.decode(&opts); err != nil {
		return err
	}
	if err := opts.check(); err != nil {
		return err
	}

	egress, err := opts.Network.convert(opts.Internet)
	if err != nil {
		return err
	}

	want, err := r.resolveTemplate(ctx, opts.Template)
	if err != nil {
		return err
	}

	want.TTL, want.Sleep = opts.Timeout, opts.AutoPause
	want.Env, want.Labels = opts.Env, opts.Metadata
	want.Allow, want.Deny = egress.Allow, egress.Deny

	want.Visits = visits{AllPorts: true, Host: opts.Network.Host, HTTPS: opts.Network.HTTPSPorts}
	if !opts.Network.Public {
		want.Visits.Token = randomName()
	}
	if opts.AutoResume.Enabled {
		want.Visits.WakeFor = max(opts.Timeout, e2bTimeout)
	}

	box, err := r.create(ctx, "", want)
	if err != nil {
		return err
	}

	return r.replyWith(http.StatusCreated, e.describeWithTokens(box))
}

// templateName drops the only tag that a template has here.
func templateName(template string) string { return strings.TrimSuffix(template, ":default") }

// resolveTemplate returns a spec with the caller's snapshot of that name, or else with the pool.
func (a *account) resolveTemplate(ctx context.Context, template string) (spec, error) {
	name := templateName(template)
	missing := &missingError{kind: "template", name: name, fate: "is neither a pool nor a snapshot of this key"}
	if !validSnapshotName.MatchString(name) {
		return spec{}, missing
	}

	_, err := a.snapshots.Get(ctx, name)
	if !errors.Is(err, raftstore.ErrNotFound) {
		return spec{Snapshot: name}, err
	}

	_, err = a.node.Sets.Get(ctx, poolKey(name))
	if !errors.Is(err, raftstore.ErrNotFound) {
		return spec{Pool: name}, err
	}

	return spec{}, missing
}

// showTemplate is for programs that build a template only if it does not exist.
func (e *e2b) showTemplate(ctx context.Context, r *request) error {
	name := r.in.PathValue("name")
	found, err := r.resolveTemplate(ctx, name)
	if err != nil {
		return err
	}

	return r.reply(map[string]any{"templateID": templateName(name), "public": found.Pool != ""})
}
