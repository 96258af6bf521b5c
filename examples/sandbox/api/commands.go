package api

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// command adds the sandbox's variables. The pod cannot have them, since it started before the sandbox was created.
func (b sandbox) command(c session.Command) session.Command {
	env := map[string]string{}
	maps.Copy(env, b.Spec.Env)
	maps.Copy(env, c.Env)

	c.Env = env
	return c
}

// startMakingRoom is for clients that never remove a command. It forgets the commands that ended first.
func (b sandbox) startMakingRoom(ctx context.Context, id string, c session.Command) (refusal error) {
	const atOnce = 8 // so that most starts find room

	// Another request may take the room that this one has made.
	for range session.MaxCommands {
		refusal = b.session.Start(ctx, id, b.command(c))
		if !errors.Is(refusal, session.ErrLimit) {
			break
		}

		all, err := b.session.Commands(ctx)
		if err != nil {
			return err
		}
		if len(all) < session.MaxCommands {
			continue
		}

		ended := slices.DeleteFunc(all, func(c session.CommandStatus) bool { return c.Ended.IsZero() })
		if len(ended) == 0 {
			break
		}

		// The latest stay if they can, since their clients may not have read the end yet.
		slices.SortFunc(ended, func(a, b session.CommandStatus) int { return a.Ended.Compare(b.Ended) })
		for _, old := range ended[:min(atOnce, (len(ended)+1)/2)] {
			if err := b.session.Remove(ctx, old.ID); err != nil {
				return err
			}
		}
	}

	return refusal
}
