package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore"
)

// requestTimeout is the default timeout of a request that does not stream.
const requestTimeout = 10 * time.Second

// server serves a store over HTTP, for programs that have no client.
type server struct {
	store       *raftstore.Store
	permissions raftstore.Permissions // nil permits everything
}

// handlerFunc handles a request. An error that it returns becomes the response.
type handlerFunc func(ctx context.Context, w http.ResponseWriter, r *http.Request) error

// newHTTPHandler serves a store. No GET changes anything, since any web page can send one.
func newHTTPHandler(s *raftstore.Store, p raftstore.Permissions) http.Handler {
	v := &server{s, p}
	mux := http.NewServeMux()
	for pattern, f := range map[string]handlerFunc{
		"GET /kv":       v.handleGet,
		"PUT /kv":       v.handlePut,
		"DELETE /kv":    v.handleDelete,
		"POST /add":     v.handleAdd,
		"GET /list":     v.handleList,
		"POST /txn":     v.handleTxn,
		"POST /lease":   v.handleGrant,
		"GET /lease":    v.handleListLeases,
		"PUT /lease":    v.handleKeepAlive,
		"DELETE /lease": v.handleRevoke,
		"GET /members":  v.handleMembers,
		"POST /lead":    v.handleTransferLeadership,
		"POST /forget":  v.handleForget,
		"GET /hash":     v.handleHash,
		"GET /address":  v.handleAddress,
		"GET /status":   v.handleStatus,
		"POST /compact": v.handleCompact,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			timeout, err := time.ParseDuration(cmp.Or(r.URL.Query().Get("timeout"), requestTimeout.String()))
			if err != nil {
				http.Error(w, "timeout: "+err.Error(), http.StatusBadRequest)
				return
			}

			ctx, cancel := context.WithTimeout(r.Context(), timeout)
			defer cancel()

			if err := f(ctx, w, r); err != nil {
				http.Error(w, err.Error(), httpStatusFor(err))
			}
		})
	}

	for pattern, f := range map[string]handlerFunc{
		"GET /watch":  v.handleWatch,
		"POST /lock":  v.handleLock,
		"GET /backup": v.handleBackup,
	} {
		// Streams have no timeout.
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := f(r.Context(), w, r); err != nil {
				http.Error(w, err.Error(), httpStatusFor(err))
			}
		})
	}

	return mux
}

// authorizeOps checks that the names in the client's certificate are permitted to run all of ops.
func (v *server) authorizeOps(r *http.Request, ops ...raftstore.Op) error {
	return v.permissions.Check(clientNames(r), raftstore.Txn{Then: ops})
}

func clientNames(r *http.Request) []string {
	if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
		return nil
	}
	return certs.Names(r.TLS.PeerCertificates[0])
}

// adminOp stands for administrative requests: it needs write access to all keys.
var adminOp = raftstore.Op{Kind: raftstore.DeleteKey, Range: &raftstore.Range{}}

func getOp(key string) raftstore.Op { return raftstore.Op{Kind: raftstore.GetKey, Key: key} }
func putOp(key string) raftstore.Op { return raftstore.Op{Kind: raftstore.PutKey, Key: key} }
func delOp(key string) raftstore.Op { return raftstore.Op{Kind: raftstore.DeleteKey, Key: key} }
func rangeOp(r raftstore.Range) raftstore.Op {
	return raftstore.Op{Kind: raftstore.GetKey, Range: &r}
}

func (v *server) handleGet(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	key := r.FormValue("key")
	if err := v.authorizeOps(r, getOp(key)); err != nil {
		return err
	}

	kv, err := v.store.Get(ctx, key, parseReadOptions(r)...)
	if err != nil {
		return err
	}

	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Revision", strconv.FormatUint(kv.Mod, 10))
	if !kv.Expires.IsZero() {
		w.Header().Set("Key-Expires", formatExpiry(kv.Expires)) // Expires would let proxies cache the value
	}

	_, err = w.Write(kv.Value)
	return err
}

func (v *server) handlePut(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	key := r.URL.Query().Get("key")
	opts, err := parseWriteOptions(r)
	if err != nil {
		return err
	}

	if err := v.authorizeOps(r, putOp(key)); err != nil {
		return err
	}

	value, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1<<20))
	if err != nil {
		return &badRequest{err}
	}

	rev, err := v.store.Put(ctx, key, value, opts...)
	return writeRevision(w, rev, err)
}

func (v *server) handleAdd(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	key := r.URL.Query().Get("key")
	opts, err := parseWriteOptions(r)
	if err != nil {
		return err
	}
	delta, err := strconv.ParseInt(cmp.Or(r.URL.Query().Get("by"), "1"), 10, 64)
	if err != nil {
		return &badRequest{fmt.Errorf("by: %w", err)}
	}

	if err := v.authorizeOps(r, raftstore.Op{Kind: raftstore.AddKey, Key: key}); err != nil {
		return err
	}

	sum, err := v.store.Add(ctx, key, delta, opts...)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(w, sum)
	return err
}

func (v *server) handleDelete(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	key := r.URL.Query().Get("key")
	opts, err := parseWriteOptions(r)
	if err != nil {
		return err
	}

	if err := v.authorizeOps(r, delOp(key)); err != nil {
		return err
	}

	rev, err := v.store.Delete(ctx, key, opts...)
	return writeRevision(w, rev, err)
}

func (v *server) handleList(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	in := raftstore.Range{
		Prefix: r.FormValue("prefix"), From: r.FormValue("from"), To: r.FormValue("to"),
		Reverse: r.FormValue("reverse") != "", KeysOnly: r.FormValue("keys-only") != "",
	}
	if n := r.FormValue("limit"); n != "" {
		var err error
		in.Limit, err = strconv.Atoi(n)
		if err != nil {
			return &badRequest{fmt.Errorf("limit: %w", err)}
		}
	}

	if err := v.authorizeOps(r, rangeOp(in)); err != nil {
		return err
	}

	var all []change // collect first, since the status cannot change once the body has begun
	for kv, err := range v.store.Range(ctx, in, parseReadOptions(r)...) {
		if err != nil {
			return err
		}
		all = append(all, changeOf("put", kv))
	}

	enc := json.NewEncoder(w)
	for _, c := range all {
		if err := enc.Encode(c); err != nil {
			return err
		}
	}

	return nil
}

func (v *server) handleTxn(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	var c clauses
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 4<<20)).Decode(&c); err != nil {
		return &badRequest{err}
	}

	t, err := c.parseTxn()
	if err != nil {
		return &badRequest{err}
	}

	if err := v.permissions.Check(clientNames(r), t); err != nil {
		return err
	}

	res, err := v.store.Txn(ctx, t)
	if err != nil {
		return err
	}

	return json.NewEncoder(w).Encode(newTxnResponse(res))
}

func (v *server) handleGrant(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	ttl, err := time.ParseDuration(r.FormValue("ttl"))
	if err != nil {
		return &badRequest{err}
	}
	// Any client may grant a lease, which is useless without a key. The client renews it, not this node.
	l, err := v.store.GrantLease(ctx, 0, ttl)
	return v.writeLeaseInfo(w, l, err)
}

func (v *server) writeLeaseInfo(w http.ResponseWriter, l raftstore.LeaseInfo, err error) error {
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(newLeaseInfo(l))
}

// authorizeLease returns the lease that a request names, if the client may delete all of its keys.
func (v *server) authorizeLease(ctx context.Context, r *http.Request) (raftstore.LeaseID, error) {
	id, err := parseLeaseID(r.FormValue("id"))
	if err != nil || v.permissions == nil {
		return id, err
	}

	keys, err := v.store.LeaseKeys(ctx, id)
	if err != nil {
		return id, err
	}

	ops := make([]raftstore.Op, len(keys))
	for i, k := range keys {
		ops[i] = delOp(k)
	}

	return id, v.authorizeOps(r, ops...)
}

func (v *server) handleKeepAlive(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	id, err := v.authorizeLease(ctx, r)
	if err != nil {
		return err
	}
	l, err := v.store.KeepAlive(ctx, id)
	return v.writeLeaseInfo(w, l, err)
}

func (v *server) handleRevoke(ctx context.Context, _ http.ResponseWriter, r *http.Request) error {
	id, err := v.authorizeLease(ctx, r)
	if err != nil {
		return err
	}
	return v.store.Revoke(ctx, id)
}

func (v *server) handleListLeases(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	if err := v.authorizeOps(r, rangeOp(raftstore.Range{})); err != nil {
		return err
	}
	all, err := listLeases(ctx, v.store)
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(all)
}

// handleLock holds a lock for as long as the user's connection lasts.
func (v *server) handleLock(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	name := r.URL.Query().Get("name")
	if err := v.authorizeOps(r, putOp(name+"/")); err != nil {
		return err
	}

	w.WriteHeader(http.StatusProcessing) // tells a wait for the lock from a node that does not answer
	h, err := v.store.Lock(ctx, name)
	if err != nil {
		return err
	}

	enc, flush := json.NewEncoder(w), http.NewResponseController(w).Flush
	if enc.Encode(lockStatus{Token: h.Token()}) == nil && flush() == nil {
		select {
		case <-h.Done():
			_ = enc.Encode(lockStatus{Error: h.Err().Error()})
		case <-ctx.Done():
		}
	}

	bye, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()

	_ = h.Release(bye) // if this fails, the lock expires with its lease
	return nil
}

func (v *server) handleMembers(_ context.Context, w http.ResponseWriter, _ *http.Request) error {
	return json.NewEncoder(w).Encode(v.currentStatus().listMembers())
}

func (v *server) handleTransferLeadership(ctx context.Context, _ http.ResponseWriter, r *http.Request) error {
	if err := v.authorizeOps(r, adminOp); err != nil {
		return err
	}
	return v.store.TransferLeadership(ctx, r.FormValue("name"))
}

func (v *server) handleForget(ctx context.Context, _ http.ResponseWriter, r *http.Request) error {
	if err := v.authorizeOps(r, adminOp); err != nil {
		return err
	}
	return v.store.Forget(ctx, r.FormValue("name"))
}

func (v *server) handleHash(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	rev, err := parseRevision(r)
	if err != nil {
		return err
	}

	if err := v.authorizeOps(r, rangeOp(raftstore.Range{})); err != nil {
		return err
	}

	h, at, err := v.store.Hash(ctx, rev)
	if err != nil {
		return err
	}

	_, err = fmt.Fprintf(w, "%016x\t%d\n", h, at)
	return err
}

// handleBackup streams a backup. The client detects truncation by the trailer and the checksums.
func (v *server) handleBackup(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	if err := v.authorizeOps(r, rangeOp(raftstore.Range{})); err != nil {
		return err
	}
	_, err := v.store.Backup(ctx, w)
	return err
}

func parseRevision(r *http.Request) (raftstore.Revision, error) {
	rev, err := strconv.ParseUint(r.FormValue("revision"), 10, 64)
	if err != nil {
		return 0, &badRequest{fmt.Errorf("revision: %w", err)}
	}
	return rev, nil
}

func (v *server) currentStatus() nodeStatus { return nodeStatus{v.store.Peers(), v.store.Stats()} }

func (v *server) handleStatus(_ context.Context, w http.ResponseWriter, _ *http.Request) error {
	return v.currentStatus().writeJSON(w)
}

func (v *server) handleAddress(_ context.Context, w http.ResponseWriter, _ *http.Request) error {
	_, err := fmt.Fprintln(w, v.store.AdvertisedHost())
	return err
}

func (v *server) handleCompact(ctx context.Context, _ http.ResponseWriter, r *http.Request) error {
	rev, err := parseRevision(r)
	if err != nil {
		return err
	}
	if err := v.authorizeOps(r, adminOp); err != nil {
		return err
	}
	return v.store.Compact(ctx, rev)
}

// change is one line of the response to list or watch.
type change struct {
	Op       string `json:"op"` // put, delete, synced, reset; error: the last one
	Key      string `json:"key,omitempty"`
	Value    string `json:"value,omitempty"`
	Bytes    []byte `json:"bytes,omitempty"` // instead of Value, where that is not UTF-8
	Revision uint64 `json:"revision,omitempty"`
	Expires  string `json:"expires,omitempty"` // in RFC 3339, if the key has a TTL
}

func changeOf(op string, kv raftstore.KV) change {
	c := change{Op: op, Key: kv.Key, Revision: kv.Mod}
	if !kv.Expires.IsZero() {
		c.Expires = formatExpiry(kv.Expires)
	}

	if utf8.Valid(kv.Value) {
		c.Value = string(kv.Value)
	} else {
		c.Bytes = kv.Value
	}
	return c
}

func formatExpiry(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }

func (c change) expiryColumn() string {
	if c.Expires == "" {
		return ""
	}
	return "\texpires " + c.Expires
}

func (c change) valueText() string {
	if c.Bytes != nil {
		return string(c.Bytes)
	}
	return c.Value
}

func (v *server) handleWatch(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	in := raftstore.Range{Prefix: r.FormValue("prefix")}
	if err := v.authorizeOps(r, rangeOp(in)); err != nil {
		return err
	}

	enc := json.NewEncoder(w)
	flush := http.NewResponseController(w).Flush

	send := func(c change) error { return errors.Join(enc.Encode(c), flush()) }
	if err := forEachChange(v.store.Watch(ctx, in, asWatchOptions(parseReadOptions(r))...), send); err != nil {
		_ = send(change{Op: "error", Value: err.Error()}) // if the client is still there
	}

	return nil
}

func parseReadOptions(r *http.Request) []raftstore.ReadOption {
	if r.FormValue("local") != "" {
		return []raftstore.ReadOption{raftstore.Local()}
	}
	return nil
}

// badRequest is a client error.
type badRequest struct{ error }

func (e *badRequest) Unwrap() error { return e.error }

func parseWriteOptions(r *http.Request) (opts []raftstore.WriteOption, err error) {
	q := r.URL.Query()
	if id := q.Get("lease"); id != "" {
		n, err := parseLeaseID(id)
		if err != nil {
			return nil, err
		}
		opts = append(opts, raftstore.OnLease(n))
	}

	if q.Has("ttl") {
		ttl, err := time.ParseDuration(q.Get("ttl"))
		if err != nil {
			return nil, &badRequest{fmt.Errorf("ttl: %w", err)}
		}
		opts = append(opts, raftstore.TTL(ttl))
	}

	if q.Get("if-absent") != "" {
		opts = append(opts, raftstore.IfAbsent())
	}

	if at := q.Get("if-revision"); at != "" {
		rev, err := strconv.ParseUint(at, 10, 64)
		if err != nil {
			return nil, &badRequest{fmt.Errorf("if-revision: %w", err)}
		}
		opts = append(opts, raftstore.IfRevision(rev))
	}

	return opts, nil
}

func parseLeaseID(s string) (raftstore.LeaseID, error) {
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		return 0, &badRequest{fmt.Errorf("lease: %w", err)}
	}
	return raftstore.LeaseID(n), nil
}

func writeRevision(w http.ResponseWriter, rev raftstore.Revision, err error) error {
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(w, rev)
	return err
}

// httpStatusFor maps an error to the HTTP status that tells the client how to react.
func httpStatusFor(err error) int {
	var bad *badRequest
	var field *clusterparts.FieldError
	switch {
	case errors.As(err, &bad), errors.As(err, &field), errors.Is(err, raftstore.ErrTooLarge):
		return http.StatusBadRequest
	case errors.Is(err, raftstore.ErrQuota):
		return http.StatusInsufficientStorage
	case errors.Is(err, raftstore.ErrDenied):
		return http.StatusForbidden
	case errors.Is(err, raftstore.ErrNotFound), errors.Is(err, raftstore.ErrNoLease):
		return http.StatusNotFound
	case errors.Is(err, raftstore.ErrConflict), errors.Is(err, raftstore.ErrNotNumber),
		errors.Is(err, raftstore.ErrOverflow):
		return http.StatusConflict
	case errors.Is(err, raftstore.ErrUnknownOutcome):
		return http.StatusGatewayTimeout
	case errors.Is(err, raftstore.ErrDiskFull):
		return http.StatusInsufficientStorage
	case errors.Is(err, raftstore.ErrNoLeader), errors.Is(err, raftstore.ErrNotLeader),
		errors.Is(err, raftstore.ErrClockSkew):
		return http.StatusServiceUnavailable
	}

	return http.StatusInternalServerError
}
