package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	// unwatchedFor is how long a request runs before its key is watched. Most requests end sooner, and cost no watch.
	unwatchedFor = 200 * time.Millisecond
	// timeForError lets the client of a revoked key learn why its request has ended.
	timeForError = 500 * time.Millisecond
)

// RevokeKey ends all access with a key: its token, the tokens and signed URLs of its sandboxes, their ports, and the
// open requests on all servers. The sandboxes and snapshots stay. A call that has failed can be repeated.
func (s *Service) RevokeKey(ctx context.Context, name string) error {
	_, _, err := s.revoke(ctx, name)
	return err
}

// ReplaceKey revokes a key, and returns a new token for it. Its sandboxes get new tokens too. After a failure the key
// may be revoked, and the call can be repeated.
func (s *Service) ReplaceKey(ctx context.Context, name string) (token string, err error) {
	a, revoked, err := s.revoke(ctx, name)
	if err != nil {
		return "", err
	}

	if err := a.forEachSandbox(ctx, a.renewTokensTx); err != nil {
		return "", fmt.Errorf("replacing the tokens of the sandboxes of key %s: %w", name, err)
	}

	// The key comes last, since the sandboxes' tokens count again from then on.
	token = newToken(name)
	key := Key{Name: name, Hash: hashToken(token), Quota: a.key.Quota}
	if _, err := s.keys.Put(ctx, name, key, raftstore.IfRevision(revoked)); err != nil {
		return "", fmt.Errorf("storing the new token of key %s: %w", name, err)
	}

	return token, nil
}

// DeleteKey deletes a key with all that it has. The key's row goes last, so a call that has failed can be repeated.
func (s *Service) DeleteKey(ctx context.Context, name string) error {
	a, revoked, err := s.revoke(ctx, name)
	if err != nil {
		return err
	}

	if err := a.forEachSandbox(ctx, a.deleteTx); err != nil {
		return fmt.Errorf("deleting the sandboxes of key %s: %w", name, err)
	}

	for row, err := range a.snapshots.All(ctx) {
		if err == nil {
			err = a.removeSnapshot(ctx, row)
		}
		if err != nil {
			return fmt.Errorf("deleting the snapshots of key %s: %w", name, err)
		}
	}

	if err := a.removeImagesBelow(ctx, a.imagePrefix()); err != nil { // a restore leaves images without rows
		return fmt.Errorf("deleting the images of key %s: %w", name, err)
	}

	if _, err := s.keys.Delete(ctx, name, raftstore.IfRevision(revoked)); err != nil {
		return fmt.Errorf("deleting key %s: %w", name, err)
	}

	return nil
}

// revoke returns the account of the revoked key, and the revision of the key's row.
func (s *Service) revoke(ctx context.Context, name string) (a *account, rev raftstore.Revision, err error) {
	rev, err = s.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		key, err := s.keys.GetTx(tx, name)
		if err != nil {
			return orMissing(err, "key", name)
		}

		key.Value.Hash = nil
		a = s.accountOf(key.Value)
		return s.keys.PutTx(tx, name, key.Value)
	})
	if err != nil {
		return nil, 0, fmt.Errorf("revoking key %s: %w", name, err)
	}

	if err := a.unexposeAll(ctx); err != nil {
		return nil, 0, fmt.Errorf("closing the ports of key %s: %w", name, err)
	}

	return a, rev, nil
}

// keepRevokedPortsClosed finishes what a command or a server that has failed has left open, until the node stops.
func (s *Service) keepRevokedPortsClosed() {
	for event, err := range s.keys.Watch(context.Background()) {
		if err == nil && event.Op == clusterparts.Put && event.Value.IsRevoked() {
			s.insist("closing the ports of key "+event.Key, s.accountOf(event.Value).unexposeAll)
		}
	}
}

// insist repeats a step until it succeeds, or the node stops.
func (s *Service) insist(step string, try func(context.Context) error) {
	for pause := time.Second; ; pause = min(2*pause, 10*time.Second) {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		err := try(ctx)
		cancel()
		if err == nil {
			return
		}

		select {
		case <-time.After(pause):
			s.log.Warn("a step of the sandbox service is repeated", "step", step, "error", err)
		case <-s.node.Done():
			return
		}
	}
}

// unexposeAll is needed since the gateways lead to the ports from /v1 without asking the service.
func (a *account) unexposeAll(ctx context.Context) error {
	rows, err := values(ctx, a.sandboxes)
	if err != nil {
		return err
	}

	isOwn := map[string]bool{}
	for _, row := range rows {
		isOwn[row.PodKey] = true
	}

	for route, err := range a.node.Routes.All(ctx) {
		if err != nil {
			return fmt.Errorf("reading the routes: %w", err)
		}

		pod := strings.TrimPrefix(route.Value.Owner, a.node.Pods.Prefix())
		if !isOwn[pod] {
			continue
		}

		// A route that was read before this check cannot be one of the key's next token.
		if key, err := a.keys.Get(ctx, a.key.Name); err != nil || !key.Value.IsRevoked() {
			return ignoreNotFound(err)
		}

		for _, host := range route.Value.Hosts {
			if _, err := a.node.Unexpose(ctx, pod, host); err != nil {
				return err
			}
		}
	}

	return nil
}

// forEachSandbox gives each row a transaction of its own, since all rows together may be too large for one. It stops if
// the key gets another token.
func (a *account) forEachSandbox(ctx context.Context, change func(tx *raftstore.Tx, name string) error) error {
	for row, err := range a.sandboxes.All(ctx) {
		if err != nil {
			return err
		}

		_, err = a.update(ctx, func(tx *raftstore.Tx) error { return change(tx, row.Key) })
		if errors.Is(err, errKey) {
			return errors.New("another command has replaced or deleted the key")
		} else if err != nil {
			return fmt.Errorf("sandbox %s: %w", row.Key, err)
		}
	}

	return nil
}

func (a *account) renewTokensTx(tx *raftstore.Tx, name string) error {
	row, err := a.readRecordTx(tx, name)
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}

	if row.Token != "" { // stored: v0.4.0
		row.Token = randomName()
	}
	if row.Spec.Visits.Token != "" {
		row.Spec.Visits.Token = randomName()
	}

	return a.storeTx(tx, row)
}

// cutOnRevocation returns a context that ends with the cause errKey when the account's token is revoked or replaced,
// and breaks the request's connection then. Call stop before the handler returns.
func (a *account) cutOnRevocation(ctx context.Context, out http.ResponseWriter) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	watched := make(chan struct{})

	timer := time.AfterFunc(unwatchedFor, func() {
		defer close(watched)

		if !a.awaitRevocation(ctx) {
			return
		}

		cancel(errKey)

		// The context does not reach a handler that waits for its client. Not all writers have deadlines.
		controller := http.NewResponseController(out)
		_ = controller.SetReadDeadline(time.Now())
		_ = controller.SetWriteDeadline(time.Now().Add(timeForError))
	})

	return ctx, func() {
		cancel(nil)
		if !timer.Stop() {
			<-watched
		}
	}
}

// awaitRevocation returns false if ctx ends or the store stops first.
func (a *account) awaitRevocation(ctx context.Context) bool {
	storeKey := a.keys.Prefix() + a.key.Name
	only := raftstore.Range{From: storeKey, To: storeKey + "\x00"}

	// The local replica has had the key as the request has read it, so the watch needs no leader.
	var key Key
	for event, err := range a.node.Store.Watch(ctx, only, raftstore.Local()) {
		if err != nil {
			break
		}

		switch event.Op {
		case clusterparts.Put:
			key = Key{}
			_ = json.Unmarshal(event.Value.Value, &key) // a damaged row admits nobody
		case clusterparts.Delete, clusterparts.Reset:
			key = Key{}
		case clusterparts.Synced, clusterparts.Progress:
			if !a.key.is(key) {
				return true
			}
		}
	}

	return false
}
