package runner

import "context"

// RunContainers is the body of a runner that honours Pod.Init, Pod.Containers and the hooks. It calls run for each run of each container,
// as the node would for a pod that has only that one: with its own Agent, Log, StateDir, Kill and Status.Restarts, and with each
// SubPathExpr turned into a SubPath. So run keeps the rules of this package, and needs to know nothing of order, restarts, probes or hooks.
func RunContainers(ctx context.Context, r Running, run func(context.Context, Running) error) error {
	if agent, fromNode := r.Agent.(containerAgent); fromNode {
		return agent.RunContainers(ctx, r, run)
	}
	return run(ctx, r)
}

type containerAgent interface {
	RunContainers(ctx context.Context, r Running, run func(context.Context, Running) error) error
}
