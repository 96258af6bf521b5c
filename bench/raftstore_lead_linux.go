package main

import (
	"context"
	"errors"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// measureLeadAfterKill kills the winner among three candidates twice, and restarts it only the first time.
func measureLeadAfterKill(ctx context.Context) (withRestart, without float64, err error) {
	g := &nodeGroup{role: "store"}
	defer g.close()

	if err := g.start(ctx); err != nil {
		return 0, 0, err
	}
	first, err := g.await(ctx, "leading")
	if err != nil {
		return 0, 0, err
	}

	if _, err := g.killWinner(ctx, first.node); err != nil {
		return 0, 0, err
	}
	if err := g.startNode(ctx, first.node, g.role); err != nil {
		return 0, 0, err
	}

	ready, err := g.await(ctx, "ready")
	if err != nil {
		return 0, 0, err
	}
	second, err := g.await(ctx, "leading")
	if err != nil {
		return 0, 0, err
	}

	killedAt, err := g.killWinner(ctx, second.node)
	if err != nil {
		return 0, 0, err
	}
	third, err := g.await(ctx, "leading")
	return toMillis(max(second.at.Sub(ready.at), 0)), toMillis(third.at.Sub(killedAt)), err
}

// killWinner first gives the other candidates time to queue.
func (g *nodeGroup) killWinner(ctx context.Context, node int) (time.Time, error) {
	if !retry.Sleep(ctx, 2*time.Second) {
		return time.Time{}, ctx.Err()
	}
	if len(g.events["leading"]) > 0 {
		return time.Time{}, errors.New("the winner has changed before the kill")
	}

	g.kill(node)
	return time.Now(), nil
}
