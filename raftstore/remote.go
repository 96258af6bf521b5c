package raftstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore/internal/admission"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// Remote has the calls of a [Store] for a program that is not a node. Package client creates a Remote, and documents
// the differences. Each method works like the Store method of the same name. All methods are safe for concurrent use.
type Remote struct {
	sessions rpc.SessionSource
	life     *lifecycle
	seen     atomic.Uint64 // the highest revision in any reply
	relists  atomic.Uint64
	feeds    feedRegistry
	tickets  ticketBook
	gates    *clientGates

	renewerOnce sync.Once
	renewer     atomic.Pointer[leaseRenewer] // made by the first Grant
	isRenewing  atomic.Bool                  // see sendRenewals
}

// NewRemote is called by package client, which has the only source of sessions. Programs call that package's Open.
func NewRemote(sessions rpc.SessionSource, log *slog.Logger) *Remote {
	return &Remote{sessions: sessions, life: newLifecycle(log, func() {}), gates: newClientGates()}
}

// Close ends the Remote's leases locally, and waits for its goroutines. Calls that still run end when their sessions
// do.
func (r *Remote) Close() error {
	// A program that gives up waiting for a lock often exits at once. Its place in the queue should not stay until it
	// expires.
	r.life.lockCalls.pause()
	if renewer := r.renewer.Load(); renewer != nil {
		r.life.pollFor(r.life.ctx, cancelGrace, func() bool {
			return r.life.lockCalls.isIdle() && renewer.revoking.Load() == 0
		})
	}

	r.life.beginStop(errClosed)
	r.life.goroutines.Wait()
	return nil
}

func (r *Remote) lifecycle() *lifecycle     { return r.life }
func (r *Remote) retryPause() time.Duration { return 500 * time.Millisecond }
func (r *Remote) lacksLeader() bool         { return false }
func (r *Remote) timeOfDay() time.Time      { return time.Now() }

// Revision returns the highest revision that this client has seen, or 0.
func (r *Remote) Revision() Revision { return r.seen.Load() }

func (r *Remote) noteRevision(rev Revision) {
	for seen := r.seen.Load(); rev > seen && !r.seen.CompareAndSwap(seen, rev); {
		seen = r.seen.Load()
	}
}

// effect says whether a call may be sent again when its outcome is not known.
type effect uint8

const (
	readsFromLeader effect = iota // it may; if ctx ends, no leader has answered
	waitsOnReplica                // it may; if ctx ends, that is all there is to say
	changesStore                  // only with a ticket: see callWrite
)

// cancelGrace is how long a write whose context has ended waits to hear whether it was proposed.
const cancelGrace = 100 * time.Millisecond

// callServer returns the reply to a call with a single message. With an error the reply may be empty, but is never nil.
func (r *Remote) callServer(ctx context.Context, e effect, request *wire) (*wire, error) {
	reply := readWire(nil)
	return reply, r.repeatCall(ctx, e, func(s *rpc.Session) error { return exchange(ctx, s, e, request, reply) })
}

// exchange is one attempt at a call with a single message.
func exchange(ctx context.Context, s *rpc.Session, e effect, request, reply *wire) error {
	*reply = *readWire(nil)
	call, err := startCall(ctx, s, request, e)
	if err != nil {
		return err
	}
	defer call.Close()

	message, _, err := call.Receive(ctx)
	if e == changesStore && err != nil {
		message, err = settleWrite(ctx, call, err)
	}

	if err == nil {
		*reply = *readWire(message)
		reply.callError(&err)
	}

	return err
}

// startCall refuses what no node would read. The node checks its own limit for transactions.
func startCall(ctx context.Context, s *rpc.Session, request *wire, e effect) (*rpc.Call, error) {
	if err := checkSize(len(request.out), rpc.MaxRequest); err != nil {
		return nil, err
	}

	if returnsKeys(request.out[0]) {
		request.out[0] |= callWantsExpiry
	}
	return s.Start(ctx, request.out, e == changesStore)
}

var errServerLost = errors.New("the server was lost")

// repeatCall runs try until it has an outcome.
func (r *Remote) repeatCall(ctx context.Context, e effect, try func(*rpc.Session) error) error {
	hadEnded := ctx.Err() != nil
	backoff := retry.Backoff{First: 20 * time.Millisecond, Max: 250 * time.Millisecond}
	for {
		s, err := r.sessions.Current(ctx)
		if err == nil {
			err = try(s)
		}

		isRepeatable := errors.Is(err, rpc.ErrNotBegun) || errors.Is(err, rpc.ErrConnectionLost) ||
			errors.Is(err, errElsewhere)
		switch {
		case err == ErrUnknownOutcome: //nolint:errorlint // it has no reason yet
			return wrapErrors(err, cmp.Or(r.life.errIfStopping(), ctx.Err(), errServerLost))
		case isRepeatable && ctx.Err() == nil:
			pauseBeforeRepeat(ctx, s, retry.Jitter(backoff.Next()))
			continue
		case isRepeatable:
			err = ctx.Err()
		}

		switch {
		case err == nil || ctx.Err() == nil || !errors.Is(err, ctx.Err()):
			return err
		case r.life.isStopping():
			return r.life.stopReason()
		case e == waitsOnReplica:
			return err
		case hadEnded:
			return notStartedError{ctx.Err()}
		}

		return wrapErrors(ErrNoLeader, err)
	}
}

// pauseBeforeRepeat keeps a call from spinning on a server that is busy or about to stop. The pause ends with the
// session, so it does not delay a failover.
func pauseBeforeRepeat(ctx context.Context, s *rpc.Session, d time.Duration) {
	pause := time.NewTimer(d)
	defer pause.Stop()
	select {
	case <-pause.C:
	case <-s.Retired():
	case <-ctx.Done():
	}
}

// receiveStream passes each message of a call but the last to handle, until that fails. It returns the last message.
func receiveStream(ctx context.Context, call *rpc.Call, handle func(*wire) error) (last *wire, err error) {
	for {
		message, isLast, err := call.Receive(ctx)
		w := readWire(message)
		switch {
		case err != nil:
			return w, err
		case isLast:
			w.callError(&err)
			return w, err
		}

		if err := handle(w); err != nil {
			return w, err
		}
	}
}

// finishReply returns the call's error, or else whether the reply could be read.
func (w *wire) finishReply(err error) error {
	if err == nil && w.in.Err != nil {
		return fmt.Errorf("raftstore: the server's reply: %w", w.in.Err)
	}
	return err
}

func (w *wire) finishJSONReply(v any, err error) error {
	var text []byte
	w.bytes(&text)
	if w.finishReply(err) != nil {
		return w.finishReply(err)
	}
	return json.Unmarshal(text, v)
}

func newAdministrationRequest(call byte, rev Revision, name string) *wire {
	request := newRequest(call)
	wireNumber(request, &rev)
	request.text(&name)
	return request
}

// Compact is [Store.Compact].
func (r *Remote) Compact(ctx context.Context, rev Revision) error {
	_, err := r.callSmallWrite(ctx, admission.Work{}, newAdministrationRequest(callCompact, rev, ""))
	return err
}

// AdvanceRevision is [Store.AdvanceRevision]. The client needs the permission to write all keys.
func (r *Remote) AdvanceRevision(ctx context.Context, rev Revision) error {
	// It needs no receipt: a second copy changes nothing.
	_, err := r.callSmallWrite(ctx, admission.Work{}, newAdministrationRequest(callAdvance, rev, ""))
	if err == nil {
		r.noteRevision(rev)
	}
	return err
}

// Hash is [Store.Hash] on the node that serves this client.
func (r *Remote) Hash(ctx context.Context, rev Revision) (hash uint64, at Revision, err error) {
	reply, err := r.callServer(ctx, readsFromLeader, newAdministrationRequest(callHash, rev, ""))
	wireNumber(reply, &hash)
	wireNumber(reply, &at)
	return hash, at, reply.finishReply(err)
}

// Backup is [Store.Backup]. The call fails if the server is lost after the first byte; call Backup again with a new w.
func (r *Remote) Backup(ctx context.Context, w io.Writer, opts ...BackupOption) (info BackupInfo, err error) {
	return r.downloadBackup(ctx, w, callBackup, readsFromLeader, opts)
}

// BackupLocal is [Store.BackupLocal] on the node that serves this client. To choose that node, give the client only its
// address, and set OnlyServers. A node with [Config.CheckClients] responds with ErrDenied if it is not [Stats.Synced],
// or has writes that it cannot apply without a leader; then use [Store.BackupLocal] or [BackupDir]. The call also fails
// as [Remote.Backup] does.
func (r *Remote) BackupLocal(ctx context.Context, w io.Writer, opts ...BackupOption) (BackupInfo, error) {
	return r.downloadBackup(ctx, w, callBackupLocal, waitsOnReplica, opts)
}

// newBackupRequest asks for the history from the first revision on, or for none.
func newBackupRequest(kind byte, opts []BackupOption) *wire {
	if keepsHistory(opts) {
		return newAdministrationRequest(kind, 1, "")
	}
	return newAdministrationRequest(kind, 0, "")
}

func (r *Remote) downloadBackup(
	ctx context.Context, w io.Writer, kind byte, e effect, opts []BackupOption,
) (info BackupInfo, err error) {
	err = r.repeatCall(ctx, e, func(s *rpc.Session) error {
		call, err := startCall(ctx, s, newBackupRequest(kind, opts), e)
		if err != nil {
			return err
		}
		defer call.Close()

		hasBegun := false
		last, err := receiveStream(ctx, call, func(part *wire) error {
			hasBegun = true
			_, err := w.Write(part.in.B)
			return err
		})

		if hasBegun && (errors.Is(err, rpc.ErrConnectionLost) || errors.Is(err, errElsewhere)) {
			return fmt.Errorf("raftstore: the backup is incomplete: %w", cmp.Or(r.life.errIfStopping(), errServerLost))
		}

		return last.finishJSONReply(&info, err)
	})

	return info, err
}

// Peers is [Store.Peers] on the node that serves this client.
func (r *Remote) Peers(ctx context.Context) (peers []Peer, err error) {
	reply, err := r.callServer(ctx, waitsOnReplica, newRequest(callPeers))
	err = reply.finishJSONReply(&peers, err)
	return peers, err
}

// ServerStats is [Store.Stats] on the node that serves this client.
func (r *Remote) ServerStats(ctx context.Context) (stats Stats, err error) {
	reply, err := r.callServer(ctx, waitsOnReplica, newRequest(callStats))
	err = reply.finishJSONReply(&stats, err)
	return stats, err
}

// Forget is [Store.Forget]. If the server is lost meanwhile, for example because the server removes itself, the call is
// repeated on another server.
func (r *Remote) Forget(ctx context.Context, name string) error {
	_, err := r.callServer(ctx, readsFromLeader, newAdministrationRequest(callForget, 0, name))
	return err
}

// TransferLeadership is [Store.TransferLeadership] on the leader, whichever node serves this client.
func (r *Remote) TransferLeadership(ctx context.Context, to string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.life.ctx, cancel)()

	done := make(chan error, 1)
	if !r.life.goUnlessStopping(func() { done <- r.transferAtLeader(ctx, to) }) { // so that Close waits for its session
		return r.life.stopReason()
	}

	if err := <-done; err != nil {
		return cmp.Or(r.life.errIfStopping(), err)
	}

	return nil
}

func (r *Remote) transferAtLeader(ctx context.Context, to string) error {
	s, err := r.sessions.DialLeader(ctx)
	if err != nil {
		return err
	}
	defer s.Close()

	call, err := startCall(ctx, s, newAdministrationRequest(callTransfer, 0, to), readsFromLeader)
	if err != nil {
		return wrapErrors(ErrNotLeader, err)
	}
	defer call.Close()

	_, err = receiveStream(ctx, call, func(*wire) error { return nil })
	if errors.Is(err, rpc.ErrConnectionLost) || errors.Is(err, errElsewhere) {
		return wrapErrors(ErrUnknownOutcome, errServerLost)
	}

	return err
}
