package podfiles

import (
	"context"
	"errors"

	"github.com/clusterparts/clusterparts/cluster/runner"
)

// The released package podtoken finds the node's Files in the context of its steps.
//
// compat: v0.5.0

type contextKey struct{}

var errNoStep = errors.New("a pod's files can be reached only in a step of a node")

// NewContext returns a context for runner.Step.Prepare.
func NewContext(ctx context.Context, f *Files) context.Context {
	return context.WithValue(ctx, contextKey{}, f)
}

// Supply is [Files.Supply].
func Supply(ctx context.Context, r *runner.Running, all []Supplied) (func(context.Context, []Supplied) error, error) {
	if f, isStep := ctx.Value(contextKey{}).(*Files); isStep {
		return f.Supply(ctx, r, all)
	}
	return nil, errNoStep
}

// SecretDir is [Files.SecretDir].
func SecretDir(ctx context.Context, r *runner.Running) (string, error) {
	if f, isStep := ctx.Value(contextKey{}).(*Files); isStep {
		return f.SecretDir(r)
	}
	return "", errNoStep
}
