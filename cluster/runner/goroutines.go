package runner

import (
	"context"
	"fmt"
)

// Goroutines is a runner for pods that are functions of this program, chosen by the first word of their Command:
//
//	Run: runner.Goroutines{"web": serveWeb, "worker": work}.Run
//
// Each pod ends with the node process, so Shutdown takes the pod out of its services first. The function must return
// when its context ends, since nothing can kill a goroutine. The pod has no limits, and of the guards of
// workload.Security only those that the program's own user and group meet.
type Goroutines map[string]func(context.Context, Running) error

// Run calls the function that the pod names. A pod without a Command names "".
func (g Goroutines) Run(ctx context.Context, r Running) error {
	name := ""
	if len(r.Command) > 0 {
		name = r.Command[0]
	}

	switch {
	case ctx.Err() != nil: // it ended with the previous node process
		return nil
	case g[name] == nil:
		return fmt.Errorf("cluster: this program has no function %q", name)
	case r.Agent != nil:
		r.Agent.EndsWithNode()
		r.Agent.IgnoresImage()
		if err := enforceOwnUser(r); err != nil {
			return err
		}
	}

	return g[name](ctx, r)
}
