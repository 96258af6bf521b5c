package membership

import (
	"context"
	"fmt"
	"iter"
	"sync"
	"time"
)

// Leave announces that this member leaves permanently, and closes the member. The other members report this member as
// Left at once, so their watchers may reassign its work. Leave takes about ten gossip intervals. If ctx ends earlier,
// Leave closes the member at once and returns ctx's error.
func (m *Members) Leave(ctx context.Context) error { return m.departAndClose(ctx, intentLeave) }

// Shutdown announces that this member stops and expects to return, and closes the member. The other members report this
// member as Stopped. Shutdown takes about ten gossip intervals. If ctx ends earlier, Shutdown closes the member at once
// and returns ctx's error.
func (m *Members) Shutdown(ctx context.Context) error { return m.departAndClose(ctx, intentStop) }

func (m *Members) departAndClose(ctx context.Context, kind intentKind) error {
	now := time.Now()
	m.mu.Lock()
	if m.closing || m.departing != intentNone {
		same := m.departing == kind
		m.mu.Unlock()
		select {
		case <-m.done:
		case <-ctx.Done():
			return fmt.Errorf("membership: stopping: %w", ctx.Err())
		}

		if same {
			return nil
		}

		return m.memberClosedError()
	}

	m.departing = kind
	m.tethers.releaseAll()
	i, _ := m.defendOwnName(now)
	m.publishChanges(map[string]bool{m.cfg.Name: true}, now)
	alone := m.isAlone && !m.joined
	m.mu.Unlock()

	err := m.announceDeparture(ctx, i, alone)
	if err == nil {
		return m.Close()
	}

	_ = m.Close() // always nil
	return err
}

// announceDeparture gossips the intent before memberlist leaves, so that no member reports us as failed in between.
func (m *Members) announceDeparture(ctx context.Context, i intent, alone bool) error {
	wait := func(d time.Duration, c <-chan struct{}) error {
		t := time.NewTimer(d)
		defer t.Stop()

		select {
		case <-c:
		case <-t.C:
		case <-m.ctx.Done():
			return m.memberClosedError()
		case <-ctx.Done():
			return fmt.Errorf("membership: announcing departure: %w", ctx.Err())
		}

		return nil
	}

	for range 4 {
		if alone || m.inbox().countUpMembers() > 1 {
			break
		}
		// A push/pull may be in flight, so the peer may already know us.
		if err := wait(m.cfg.GossipInterval/2, nil); err != nil {
			return err
		}
	}

	if m.inbox().countUpMembers() <= 1 {
		return nil
	}

	sent := make(chan struct{})
	m.inbox().broadcastIntent(i, sync.OnceFunc(func() { close(sent) }))
	if err := wait(10*m.cfg.GossipInterval, sent); err != nil {
		return err
	}

	m.leaveMu.Lock()
	if !m.memberlistStopped {
		_ = m.node.Load().memberlist.Leave(time.Nanosecond) // we wait for the broadcast ourselves, below
	}
	m.leaveMu.Unlock()

	return wait(4*m.cfg.GossipInterval, nil)
}

// Forget marks a failed or stopped member as Left on all members, as its own Leave would have. Forget returns ErrAlive
// if the member is up, and nil if the member is unknown or has already left. A forgotten member that is alive and
// reconnects refutes the mark, and is Alive again everywhere. With Config.TLS, other members accept a Forget only for a
// member that has been down for 2 s.
func (m *Members) Forget(ctx context.Context, name string) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("membership: forgetting %s: %w", name, err)
	}
	if err := m.markLeft(name); err != nil {
		return err
	}

	m.forgotten.deliverToTopic(Message{Data: []byte(name)})
	return nil
}

// Forgotten yields the name in each successful call of [Members.Forget] on this member, from when the iteration starts.
// That includes the names that gossip no longer knows, which Watch cannot report, so use it if you keep state about
// members for longer than gossip does. The last pair is an error, as for [Members.Subscribe].
func (m *Members) Forgotten(ctx context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for message, err := range m.forgotten.subscribeToTopic(ctx, "") {
			if !yield(string(message.Data), err) {
				return
			}
		}
	}
}

func (m *Members) markLeft(name string) error {
	now := time.Now()
	m.mu.Lock()

	x, ok := m.view.members[name]
	b := m.view.currentBoot(name)
	switch {
	case m.closing:
		m.mu.Unlock()
		return m.memberClosedError()
	case ok && x.State.Up():
		m.mu.Unlock()
		return fmt.Errorf("membership: forgetting %s: %w", name, ErrAlive)
	case !ok || b == nil || x.State == Left:
		m.mu.Unlock()
		return nil
	}

	i := m.newSignedIntent(b, intentForget)
	m.view.applyIntent(i, now)
	m.publishChanges(map[string]bool{name: true}, now)
	m.mu.Unlock()

	m.inbox().broadcastIntent(i, nil)
	return nil
}

// newSignedIntent creates the next intent for a boot, signed by this member.
func (m *Members) newSignedIntent(b *boot, kind intentKind) intent {
	i := intent{b.wire, kind, b.intentSeq + 1, 0, nil}
	i.signature = m.inbox().auth.SignMessage(i.encodeMessage())
	return i
}
