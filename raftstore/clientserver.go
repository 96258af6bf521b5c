package raftstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// clientServer serves the calls of clients by those of the store.
type clientServer struct {
	store *Store
	guest *Guest // nil for the clients that come to the store's port

	results resultLimiter // a guest has its own, so that it cannot hold up others by reading slowly
}

func newClientServer(s *Store, guest *Guest) *clientServer {
	return &clientServer{store: s, guest: guest, results: newResultLimiter()}
}

func (s *clientServer) admitClient(names []string) error {
	switch n := s.store.node; {
	case !n.acl.CanWriteAll(n.cfg.Name):
		return fmt.Errorf("%s serves no clients, because it may not write all keys", n.cfg.Name)
	case !n.acl.Knows(names):
		err := fmt.Errorf("%q has no permissions", names)
		n.denials.recordDenied(n.log, 1, names, err)
		return err
	}
	return nil
}

// clientCall is one call. Its handler reads args, checks them with authorize…, and writes reply.
type clientCall struct {
	*rpc.ServerCall
	store        *Store
	results      resultLimiter
	args, reply  wire
	ticket       mvcc.Ticket // of callOnce
	isClientGone bool

	guest      *Guest           // nil unless the client is one
	checkGuest func(*Txn) error // authorizeGuest with the call's context
}

func (s *clientServer) serveCall(ctx context.Context, request *rpc.ServerCall) []byte {
	c := &clientCall{ServerCall: request, store: s.store, results: s.results, args: *readWire(request.Body)}
	if s.guest != nil {
		c.guest, c.checkGuest = s.guest, func(t *Txn) error { return c.authorizeGuest(ctx, t) }
	}
	if c.Kind == rpc.CallStatus {
		return c.serveStatus(ctx)
	}

	if call := c.Kind &^ callWantsExpiry; call != c.Kind && returnsKeys(call) {
		c.Kind, c.reply.sendsExpiry = call, true
	}

	c.reply.out = append(make([]byte, 0, 32), 0) // no error
	err := c.checkBeforeCall(ctx)
	if err == nil {
		err = c.dispatch(ctx)
	}
	if err == nil {
		return c.reply.out
	}

	// A guest's host decides what to deny, and so knows of it.
	if n := s.store.node; s.guest == nil && errors.Is(err, ErrDenied) {
		n.denials.recordDenied(n.log, 1, c.Names, err)
	}

	var failure wire
	err = s.store.errorForClient(ctx, err)
	failure.callError(&err)
	return append(failure.out, c.reply.out[1:]...)
}

func (c *clientCall) dispatch(ctx context.Context) error {
	switch c.Kind {
	case callGet:
		return c.serveGet(ctx)
	case callRange:
		return c.serveRange(ctx)
	case callQuery:
		return c.serveQuery(ctx)
	case callCount:
		return c.serveCount(ctx)
	case callChildren:
		return c.serveChildren(ctx)
	case callLeader:
		return c.serveLeader(ctx)
	case callRevision:
		return c.serveRevision(ctx)
	case callWrite, callTxn:
		return c.serveTxn(ctx)
	case callOnce:
		return c.serveOnce(ctx)
	case callHistory, callHistoryInOpOrder:
		return c.serveHistory(ctx)
	case callList:
		return c.serveList(ctx)
	case callGrant:
		return c.serveGrant(ctx)
	case callLeaseRequests:
		return c.serveLeaseRequests(ctx)
	case callRevoke:
		return c.serveRevoke(ctx)
	case callLeases:
		return c.serveLeases(ctx)
	case callLeaseKeys:
		return c.serveLeaseKeys(ctx)
	case callHasContenders, callAwaitTurn, callAwaitDeparture:
		return c.serveLockWait(ctx)
	case callPeers:
		return c.replyWithJSON(c.store.Peers())
	case callStats:
		return c.replyWithJSON(c.store.Stats())
	case callCompact, callAdvance, callBackup, callBackupLocal, callHash, callForget, callTransfer:
		return c.serveAdministration(ctx)
	}

	return fmt.Errorf("%w: %s does not know call %d", ErrVersion, c.store.node.cfg.Name, c.Kind)
}

// serveOnce serves the write that follows a ticket.
func (c *clientCall) serveOnce(ctx context.Context) error {
	c.args.ticket(&c.ticket)
	c.Kind = c.args.in.Byte()
	if c.ticket.Seq == 0 || c.Kind == callOnce {
		return fmt.Errorf("raftstore: the arguments of call %d: %w", callOnce, codec.ErrMalformed)
	}
	if c.ticketsSince() == 0 {
		return errElsewhere
	}

	err := c.dispatch(ctx)
	if errors.Is(err, errStaleTicket) {
		c.reply.out = c.reply.out[:1]
		wireNumber(&c.reply, new(c.ticketsSince()))
	}

	return err
}

// ticketsSince returns the log index for new tickets, or 0 if the cluster takes none.
func (c *clientCall) ticketsSince() uint64 {
	// stored: v0.2.0
	if v := c.store.node.fsm.View(); v.Version >= mvcc.TicketVersion {
		return v.Applied
	}
	return 0
}

// authorizeTxn ends the reading of arguments, and checks that the client may run t.
func (c *clientCall) authorizeTxn(t *Txn) error {
	if err := c.args.in.End(); err != nil {
		return fmt.Errorf("raftstore: the arguments of call %d: %w", c.Kind, err)
	}

	if c.guest != nil {
		return c.checkGuest(t)
	}
	if c.store.node.cfg.Permissions == nil {
		return nil
	}

	return checkPermission(c.store.node.acl, c.Names, t)
}

func (c *clientCall) authorize() error { return c.authorizeTxn(&Txn{}) }

func (c *clientCall) authorizeRead(r Range) error {
	if c.store.node.cfg.Permissions == nil && c.guest == nil {
		return c.authorize()
	}
	return c.authorizeTxn(&Txn{Then: []Op{{Kind: GetKey, Range: &r}}})
}

func (c *clientCall) authorizeKey(key string) error {
	if c.store.node.cfg.Permissions == nil && c.guest == nil {
		return c.authorize()
	}
	return c.authorizeTxn(&Txn{Then: []Op{{Kind: GetKey, Key: key}}})
}

// authorizeAdministration needs the permission to write all keys.
func (c *clientCall) authorizeAdministration() error {
	err := c.authorizeTxn(&Txn{Then: []Op{{Kind: DeleteKey, Range: &Range{}}}})
	if errors.Is(err, ErrDenied) {
		return fmt.Errorf("%w: %q would need the permission to write all keys", ErrDenied, c.Names)
	}
	return err
}

func (c *clientCall) replyWithJSON(v any) error {
	text, err := json.Marshal(v)
	c.reply.bytes(&text)
	return err
}

func (c *clientCall) serveStatus(ctx context.Context) []byte {
	var wait time.Duration
	wireNumber(&c.args, &wait)
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()

	n := c.store.node
	_, err := c.store.reads.linearizableView(ctx)
	leader, _ := n.Leader()

	status := rpc.ServerStatus{
		IsReady:      err == nil,
		Cluster:      n.dir.Identity.Get().Cluster,
		Leader:       leader.Name(),
		TicketsSince: c.ticketsSince(),
		SyncTime:     n.logs.SyncTime(),
	}
	if c.guest != nil {
		status.Leader, status.TicketsSince = "", 0
		return status.AppendTo(nil)
	}

	for _, m := range n.raftServers() {
		if n.acl.CanWriteAll(datadir.NodeID(m.ID).Name()) {
			status.Addrs = append(status.Addrs, datadir.NetworkAddress(m.Address))
		}
	}

	return status.AppendTo(nil)
}

// takeReadOptions reads the first argument of a read.
func (c *clientCall) takeReadOptions() []ReadOption {
	var o readOptions
	c.args.readOptions(&o)
	if o.mode == linearizable {
		return nil
	}
	return []ReadOption{readModeOption(o.mode, o.rev)}
}

// openView begins the reply with the revision that is read.
func (c *clientCall) openView(
	ctx context.Context, opts []ReadOption, reads keySelection,
) (v *mvcc.View, at Revision, err error) {
	v, at, err = c.store.viewOfKeys(ctx, opts, reads)
	if err == nil {
		err = c.checkByReplica(ctx)
	}
	if err == nil {
		wireNumber(&c.reply, &at)
	}
	return v, at, err
}

func (c *clientCall) serveRevision(ctx context.Context) error {
	opts := c.takeReadOptions()
	err := c.authorize()
	if err == nil {
		_, _, err = c.openView(ctx, opts, keySelection{})
	}
	return err
}

func (c *clientCall) serveGet(ctx context.Context) error {
	var key string
	var keysOnly bool
	opts := c.takeReadOptions()
	c.args.text(&key)
	c.args.flag(&keysOnly)
	if err := c.authorizeKey(key); err != nil {
		return err
	}

	v, at, err := c.openView(ctx, opts, keySelection{key: key})
	if err != nil {
		return err
	}

	kv, err := getFromView(v, at, key, keysOnly)
	if err == nil {
		c.reply.reserveRoom(len(kv.Key) + len(kv.Value))
		c.reply.keyValue(&kv)
	}

	return err
}

// rangeMessageBytes is the size from which the keys of a range are sent.
const rangeMessageBytes = 24 << 10

func (c *clientCall) serveRange(ctx context.Context) error {
	var r Range
	opts := c.takeReadOptions()
	c.args.keyRange(&r)
	if err := errors.Join(c.authorizeRead(r), r.validateForCall("Range")); err != nil {
		return err
	}

	v, at, err := c.openView(ctx, opts, keySelection{page: &r})
	if err != nil {
		return err
	}

	var sendErr error
	head := len(c.reply.out)
	err = walkView(v, at, r, func(kv KV) bool {
		c.reply.keyValue(&kv)
		if len(c.reply.out) >= rangeMessageBytes {
			sendErr = c.Send(c.reply.out[1:])
			c.reply.out = c.reply.out[:head]
		}
		return sendErr == nil
	})

	return errors.Join(err, sendErr)
}

func (c *clientCall) serveQuery(ctx context.Context) error {
	var q Query
	opts := c.takeReadOptions()
	c.args.query(&q)
	if err := c.authorizeRead(q.Range); err != nil {
		return err
	}

	result, rev, err := c.store.runQuery(ctx, &q, opts)
	if err == nil {
		err = c.checkByReplica(ctx)
	}

	if err == nil {
		c.sendKeys(result, q.KeysOnly)
		wireNumber(&c.reply, &rev)
	}

	return err
}

// sendKeys writes the beginning of a Page or an OpResult. It sends as it copies, since a small request can ask for
// gigabytes. After that the call cannot fail any more: the reply has begun with "no error".
func (c *clientCall) sendKeys(result mvcc.QueryResult, keysOnly bool) {
	wireNumber(&c.reply, new(len(result.Read)))
	for _, v := range result.Read {
		if c.isClientGone {
			return
		}
		c.reply.keyValue(new(copyKeyValue(v, keysOnly)))
		if len(c.reply.out) >= rangeMessageBytes {
			c.isClientGone, c.reply.out = c.SendPart(c.reply.out) != nil, c.reply.out[:0]
		}
	}

	wireNumber(&c.reply, &result.Count)
	c.reply.flag(&result.More)
}

// sendTxnResult writes what wire.txnResult reads.
func (c *clientCall) sendTxnResult(t *Txn, result *mvcc.Result) {
	c.reply.flag(&result.Succeeded)
	wireNumber(&c.reply, &result.Rev)
	wireNumber(&c.reply, new(len(result.Ops)))

	for i, op := range t.chosenBranch(result) {
		own := &result.Ops[i]
		c.sendKeys(mvcc.QueryResult{Read: own.Read, Count: own.Count, More: own.More}, op.isKeysOnly())
		c.reply.flag(new(own.Txn != nil))
		if own.Txn != nil {
			c.sendTxnResult(op.Txn, own.Txn)
		}
	}
}

func (c *clientCall) serveCount(ctx context.Context) error {
	var r Range
	opts := c.takeReadOptions()
	c.args.keyRange(&r)
	if err := c.authorizeRead(r); err != nil {
		return err
	}

	n, err := c.store.Count(ctx, r, opts...)
	if refusal := c.checkByReplica(ctx); refusal != nil {
		return refusal
	}

	wireNumber(&c.reply, &n)
	wireNumber(&c.reply, new(c.store.Revision()))
	return err
}

func (c *clientCall) serveTxn(ctx context.Context) error {
	var t Txn
	c.args.transaction(&t)
	if err := c.authorizeTxn(&t); err != nil {
		return err
	}

	slots, err := c.results.acquire(ctx, c.store.node.fsm.View(), &t)
	if err != nil {
		return err
	}
	defer c.results.release(slots)

	if c.Kind == callTxn {
		c.store.yieldTxnToStarved(ctx, &t)
		outcome, err := c.store.proposeTxn(ctx, c.ticket, &t)
		if err != nil && !errors.Is(err, ErrConflict) {
			return err
		}
		c.sendTxnResult(&t, outcome.Res)
		return nil
	}

	if len(t.Then) != 1 {
		return argumentError("Txn", "Then", "must have one operation")
	}

	c.awaitRivals(ctx, &t)
	outcome, err := c.store.commitOnce(ctx, c.ticket, &t)
	c.reply.commitResponse(&outcome)
	return err
}

func (c *clientCall) serveHistory(ctx context.Context) error {
	var h historyRequest
	var from Revision
	c.args.historyRequest(&h, &from)
	if err := c.authorizeRead(h.keys); err != nil {
		return err
	}

	h.filter.OpOrder = c.Kind == callHistoryInOpOrder
	if _, err := checkHistoryArguments(h.keys, from, nil); err != nil {
		return err
	}

	var sendErr error
	sender := batchSender{call: c.ServerCall, keysOnly: h.keys.KeysOnly}
	sender.message.sendsExpiry = c.reply.sendsExpiry
	subscription := c.store.newSubscription(h.keys, watchOptions{progressRequests: c.Nudges()})
	err := streamHistory(ctx, subscription, from, h.filter, sender.hold, func(rev Revision, changes []heldChange) bool {
		sendErr = c.checkByReplica(ctx)
		if sendErr == nil && c.guest != nil {
			sendErr = c.authorizeRead(h.keys)
		}
		if sendErr == nil {
			sendErr = sender.send(rev, changes)
		}
		return sendErr == nil
	})

	return cmp.Or(sendErr, err)
}

func (c *clientCall) serveAdministration(ctx context.Context) error {
	var rev Revision
	var name string
	wireNumber(&c.args, &rev)
	c.args.text(&name)
	if err := c.authorizeAdministration(); err != nil {
		return err
	}

	switch c.Kind {
	case callCompact:
		_, err := c.store.writes.proposeEncoded(ctx, proposal{ticket: c.ticket}, mvcc.EncodeCompact(rev))
		return err
	case callAdvance:
		return c.store.AdvanceRevision(ctx, rev)
	case callForget:
		return c.store.Forget(ctx, name)
	case callTransfer:
		return c.store.TransferLeadership(ctx, name)
	case callBackupLocal:
		return c.serveLocalBackup(ctx, decodeBackupOption(rev))
	case callHash:
		hash, at, err := c.store.Hash(ctx, rev)
		wireNumber(&c.reply, &hash)
		wireNumber(&c.reply, &at)
		return err
	}

	info, err := c.store.Backup(ctx, messageWriter{c.ServerCall}, decodeBackupOption(rev))
	return errors.Join(err, c.replyWithJSON(info))
}

// decodeBackupOption reverses newBackupRequest.
func decodeBackupOption(historyFrom Revision) BackupOption {
	return BackupOption{keepsHistory: historyFrom != 0}
}

func (c *clientCall) serveLocalBackup(ctx context.Context, option BackupOption) error {
	v, err := c.viewForLocalBackup(ctx)
	if err != nil {
		return err
	}
	if err := c.checkByReplica(ctx); err != nil {
		return err
	}

	info, err := c.store.writeLocalBackup(ctx, messageWriter{c.ServerCall}, v, []BackupOption{option})
	return errors.Join(err, c.replyWithJSON(info))
}

// messageWriter sends each write as a message.
type messageWriter struct{ call *rpc.ServerCall }

func (w messageWriter) Write(p []byte) (int, error) {
	if err := w.call.Send(p); err != nil {
		return 0, err
	}
	return len(p), nil
}
