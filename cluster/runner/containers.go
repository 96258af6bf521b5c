package runner

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// RunContainers is the body of a runner that honours Pod.Init, Pod.Containers and the hooks. RunContainers calls run
// for each run of each container, as the node would for a pod that has only that container: with its own Agent, Log,
// StateDir, Kill and Status.Restarts, and with each SubPathExpr turned into a SubPath. So run keeps the rules of this
// package, and knows nothing of order, restarts, probes or hooks. The function run must call [Agent.Started], since the
// container's probes are held.
func RunContainers(ctx context.Context, r Running, run func(context.Context, Running) error) error {
	runOne := func(ctx context.Context, r Running) error {
		if err := r.expandSubPaths(); err != nil && ctx.Err() == nil {
			return &PodError{Err: fmt.Errorf("%w: %w", ErrWaiting, err)} // a variable may yet get another value
		}
		return run(ctx, r)
	}

	if agent, fromNode := r.Agent.(containerAgent); fromNode {
		return agent.RunContainers(ctx, r, runOne)
	}

	return runOne(ctx, r)
}

type containerAgent interface {
	RunContainers(ctx context.Context, r Running, run func(context.Context, Running) error) error
}

func (r *Running) expandSubPaths() error {
	r.Mounts = slices.Clone(r.Mounts)
	for i, m := range r.Mounts {
		if m.SubPathExpr == "" {
			continue
		}

		env, err := r.Environ(nil)
		if err != nil {
			return err
		}

		complete := true
		path := expandReferences(m.SubPathExpr, func(name string) (string, bool) {
			value, _ := env.Lookup(name)
			complete = complete && value != ""
			return value, true
		})

		if !complete || !filepath.IsLocal(path) { // the result may have a Secret in it
			return &clusterparts.FieldError{
				Object: "Pod " + r.Key(), Path: "mounts.subPathExpr",
				Reason: "is " + m.SubPathExpr + "; its variables must have values that keep it within the volume",
			}
		}

		r.Mounts[i].SubPath, r.Mounts[i].SubPathExpr = path, ""
	}

	return nil
}
