package credentials

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// AskOthers presents the node's token, if it has not joined yet. From then on, until ctx ends, it asks the others what
// it has missed whenever it may be locked out: after a rotation the store cannot tell it. servers returns their
// addresses.
func (r Replica) AskOthers(ctx context.Context, dial Dialer, servers func(context.Context) []string) {
	a := asker{
		dial:     dial,
		patience: r.cfg.Patience,
		request: request{
			Cluster:     r.cfg.Cluster,
			Name:        r.cfg.Node,
			Key:         trust.PublicKey(r.key),
			NeverWorker: !r.cfg.WasWorker,
		},
	}

	if !r.HasJoined() {
		a.authority, a.key = r.cfg.Token.Authority, r.cfg.Token.Key
		if err := a.presentToken(ctx, servers, r.acceptAnswer, r.noteRefusal); err != nil {
			if ctx.Err() == nil {
				r.cfg.Fatal(fmt.Errorf("cluster: joining with the token: %w", err))
			}
			return
		}
		r.noteRefusal(nil)
	}

	a.key = r.key
	for refusedBefore := uint64(0); ; {
		store := r.Store.Stats()
		r.mu.Lock()
		current, isBehind := r.authority, r.isBehind
		r.mu.Unlock()

		if current.IsFounding() && store.Cluster == "" {
			r.lookForCluster(ctx, a, current, servers(ctx))
		}

		var err error
		if isBehind || store.Waiting != "" || store.RefusedCertificates > refusedBefore {
			// The last for a node that is restored, and so alone.
			_, a.authority, _ = current.Lineage.Current() // it has been read before
			err = a.askSome(ctx, servers(ctx), r.acceptAnswer)
		}

		if current.IsFounding() && errors.Is(err, trust.ErrUnknown) {
			err = r.joinLate(ctx, a, current, servers(ctx))
			if isFinal(err) {
				r.cfg.Fatal(fmt.Errorf("cluster: joining with the token: %w", err))
				return
			}
		}

		refusedBefore = store.RefusedCertificates
		switch {
		case errors.Is(err, trust.ErrRevoked):
			r.learn(nil, trust.Grants{r.id: {Role: trust.Server, Name: r.cfg.Node, Revoked: true}})
		case isFinal(err), errors.Is(err, trust.ErrOtherCluster):
			r.noteRefusal(fmt.Errorf("%w; if that does not pass, remove %s and give the node a token", err, r.cfg.Dir))
		default: // the store says better who cannot be reached
			r.noteRefusal(nil)
		}

		if !retry.Sleep(ctx, r.cfg.Patience/4) {
			return
		}
	}
}

// Retire has one of the servers revoke the key of a node that has left, and so can write nothing itself.
func (k *Keeper) Retire(ctx context.Context, dial Dialer, servers []string) error {
	current, _ := k.snapshot()
	a := asker{
		dial:      dial,
		patience:  k.cfg.Patience,
		authority: trust.PublicKey(current.Key),
		key:       k.key,
		needsOne:  true,
	}

	a.request.Retire = true
	err := a.askSome(ctx, servers, func(answer) error { return nil })
	if err != nil && !errors.Is(err, trust.ErrRevoked) {
		return fmt.Errorf("cluster: the node's key is not revoked, so forget it on another node: %w", err)
	}

	return nil
}

// AskTime reads the clock of a server of the same authority, however far the two clocks differ.
func (k *Keeper) AskTime(ctx context.Context, dial Dialer, addr string) (time.Time, error) {
	current, _ := k.snapshot()
	if current == nil {
		return time.Time{}, trust.ErrNoAuthority
	}

	a := asker{
		dial:      dial,
		patience:  k.cfg.Patience,
		authority: trust.PublicKey(current.Key),
		key:       k.key,
		request:   request{Time: true},
	}

	reply, err := a.ask(ctx, addr)
	return reply.Time, err
}

func (k *Keeper) noteRefusal(err error) {
	k.mu.Lock()
	isNews := err != nil && k.refusal == nil
	k.refusal = err
	k.mu.Unlock()
	if isNews {
		k.cfg.Logger.Warn("no server has given the node credentials; it keeps asking", "error", err)
	}
}

func (k *Keeper) acceptAnswer(reply answer) error {
	a, grants, err := decodeAuthority(reply.Server)
	if err != nil {
		return fmt.Errorf("reading its answer: %w", err)
	}
	if !k.HasJoined() { // on disk first: the node is about to have a replica, and its token to expire
		if err := saveAuthority(k.cfg.Dir, a, grants); err != nil {
			return fmt.Errorf("saving its answer: %w", err)
		}
	}

	k.learn(a, grants)
	return nil
}
